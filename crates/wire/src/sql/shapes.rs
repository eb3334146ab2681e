//! A cache of classifications. Applications send the same few statements with other values, and
//! comparing bytes is cheaper than classifying them again.
//!
//! A text has a cached shape only if both texts certainly have the same tokens. So everything
//! between the values must be equal byte by byte. In place of a whole number must be a whole
//! number, and in place of a plain string a plain string.

use super::{
    Options, Script, Verb, bytes,
    lexer::{Kind, Lexer},
};
use crate::limits::{SHAPE_TEXT_MAX, SHAPES};

/// Bytes at the beginning of a text that select its place in the cache.
const HEAD: usize = 16;

/// Misses after which a shape is replaced. So shapes that alternate in one place do not replace
/// each other each time.
const PATIENCE: u8 = 8;

/// The cached classifications for one set of [`Options`]. The caller must discard them when these
/// options change.
#[derive(Debug, Default)]
pub struct Shapes {
    /// The places, a power of two. They are allocated at the first use.
    places: Vec<Place>,
}

#[derive(Debug, Default, Clone)]
struct Place {
    shape: Option<Shape>,
    patience: u8,
}

impl Shapes {
    /// Returns the same result as [`super::classify`].
    ///
    /// `options` must have standard strings and a whole text. The other options must be the same at
    /// each call.
    #[inline]
    pub fn classify(&mut self, text: &[u8], options: &Options<'_>) -> Script {
        assert!(options.standard_strings && options.whole);
        if self.places.is_empty() {
            self.places.resize(SHAPES, Place::default());
        }
        let at = bytes::hash_exact(text, 0, text.len().min(HEAD)) as usize % SHAPES;
        // Each text has a second place, because two shapes may begin alike, such as `x + 1` and `x
        // + -1`.
        let beside = at ^ 1;
        for at in [at, beside] {
            let place = &mut self.places[at];
            if let Some(shape) = place.shape.as_ref().filter(|shape| shape.fits(text)) {
                place.patience = PATIENCE;
                return shape.script;
            }
        }
        let at = if self.places[at].patience <= self.places[beside].patience { at } else { beside };
        self.places[at].read(text, options)
    }
}

impl Place {
    /// Classifies a text that does not fit this place's shape. Its own shape may replace that one.
    #[cold]
    fn read(&mut self, text: &[u8], options: &Options<'_>) -> Script {
        let script = super::classify(text, options);
        self.patience = self.patience.saturating_sub(1);
        if self.patience == 0
            && let Some(shape) = Shape::of(text, script)
        {
            *self = Place { shape: Some(shape), patience: PATIENCE };
        }
        script
    }
}

/// A text and the positions of its values.
#[derive(Debug, Clone)]
struct Shape {
    text: Box<[u8]>,
    values: Box<[Value]>,
    script: Script,
}

#[derive(Debug, Clone, Copy)]
struct Value {
    start: usize,
    end: usize,
    kind: ValueKind,
}

#[derive(Debug, Clone, Copy)]
enum ValueKind {
    /// Decimal digits.
    Number,
    /// `'...'`. In other texts the string may contain no quote.
    String,
}

impl Shape {
    /// Creates a shape. `None` if the classification contains a position in the text, or depends on
    /// its values.
    fn of(text: &[u8], script: Script) -> Option<Self> {
        let has_no_position = script.first.is_plain()
            || matches!(script.first, Verb::Begin(_) | Verb::Commit { .. } | Verb::Rollback { .. });
        if !has_no_position
            || script.statements != 1
            || script.directive.is_some()
            || script.by_values
            || text.len() > SHAPE_TEXT_MAX
        {
            return None;
        }
        let mut values = Vec::new();
        let mut lexer = Lexer::new(text, true);
        loop {
            let token = lexer.next();
            match token.kind {
                Kind::End => break,
                Kind::Bad => return None,
                Kind::Literal => {}
                _ => continue,
            }
            let (start, end) = (token.start as usize, token.end as usize);
            let kind = match &text[start..end] {
                digits if digits.iter().all(u8::is_ascii_digit) => ValueKind::Number,
                [b'\'', .., b'\''] => ValueKind::String,
                // Other literals must be equal.
                _ => continue,
            };
            values.push(Value { start, end, kind });
        }
        Some(Self { text: text.into(), values: values.into(), script })
    }

    /// Whether a text differs only in its values.
    #[inline]
    fn fits(&self, text: &[u8]) -> bool {
        let (mut from, mut rest) = (0, text);
        for value in &self.values {
            // The token after a number or string determines its end, and is the same in both texts.
            let Some(behind) = rest.strip_prefix(&self.text[from..value.start]) else {
                return false;
            };
            let Some(len) = value.kind.len(behind) else { return false };
            rest = &behind[len..];
            from = value.end;
        }
        *rest == self.text[from..]
    }
}

impl ValueKind {
    /// The length of the value at the start of a text; `None` if it has another kind.
    #[inline]
    fn len(self, text: &[u8]) -> Option<usize> {
        match self {
            ValueKind::Number => {
                let digits = text.iter().take_while(|b| b.is_ascii_digit()).count();
                (digits > 0).then_some(digits)
            }
            ValueKind::String => {
                let inner = text.strip_prefix(b"'")?;
                let len = inner.iter().position(|&b| b == b'\'' || b == 0)?;
                (inner[len] == b'\'').then_some(len + 2)
            }
        }
    }
}
