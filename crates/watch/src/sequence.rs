//! How many values a sequence has left, and how to give it more. Pure.

use quorate_core::finding::Finding;
use quorate_postgres::from_hex;

use crate::session::{Row, name_as_hex};

/// Sequences in one statement. Each takes a place in PostgreSQL's table of locks until its end.
pub(crate) const BATCH: usize = 50;
/// The share of its values that a sequence has left when it is reported.
const WARNING_PERCENT: i128 = 10;
const CRITICAL_PERCENT: i128 = 1;
/// A step, such as a region's 64, uses up the range sooner, so that a tenth of it is few rows. Such a
/// sequence is also reported when it has used half of its range, and has these values left.
const WARNING_VALUES: i128 = 10_000_000;
const CRITICAL_VALUES: i128 = 1_000_000;
/// Bytes of `bigint`.
const WIDEST: u32 = 8;

/// Lists the sequences after an OID, each with the narrowest column that stores its values unchanged.
pub(crate) fn query(after: u32) -> String {
    let [name, table, column] =
        ["seqrelid::regclass::text", "attrelid::regclass::text", "quote_ident(attname)"]
            .map(name_as_hex);
    format!(
        "SELECT seqrelid, {name},
           CASE WHEN NOT seqcycle AND relpersistence <> 't' THEN pg_sequence_last_value(seqrelid) END,
           seqincrement, seqmin, seqmax, typlen, {table}, {column}, attlen, attidentity <> ''
         FROM (SELECT * FROM pg_sequence WHERE seqrelid > '{after}' ORDER BY seqrelid LIMIT {BATCH}) s
           JOIN pg_class c ON c.oid = seqrelid JOIN pg_type t ON t.oid = seqtypid
           LEFT JOIN LATERAL (
             SELECT attrelid, attname, attlen, attidentity FROM pg_attribute
             WHERE atttypid IN ('int2'::regtype, 'int4'::regtype) AND (attrelid, attnum) IN (
               SELECT refobjid, refobjsubid FROM pg_depend
               WHERE classid = 'pg_class'::regclass AND objid = seqrelid AND deptype = 'i'
               UNION ALL
               SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
               WHERE refclassid = 'pg_class'::regclass AND refobjid = seqrelid
                 AND classid = 'pg_attrdef'::regclass AND adbin::text NOT LIKE '%OPEXPR%')
             ORDER BY attlen, attinhcount LIMIT 1) a ON true
         ORDER BY seqrelid"
    )
}

/// A sequence that is in use, and does not cycle. Names are quoted for SQL.
#[derive(Debug, Clone)]
pub(crate) struct Sequence {
    name: String,
    last: i128,
    increment: i128,
    min: i128,
    max: i128,
    bytes: u32,
    column: Option<Column>,
}

/// A column of type `smallint` or `integer`.
#[derive(Debug, Clone)]
struct Column {
    table: String,
    name: String,
    bytes: u32,
    is_identity: bool,
}

impl Sequence {
    /// Reads a row of [`query`].
    pub(crate) fn of(row: &Row) -> Option<Self> {
        let column = row.optional(9).map(|bytes| Column {
            table: from_hex(row.text(7)),
            name: from_hex(row.text(8)),
            bytes,
            is_identity: row.is_true(10),
        });
        Some(Self {
            name: from_hex(row.text(1)),
            last: row.optional(2)?,
            increment: row.optional(3).filter(|increment| *increment != 0)?,
            min: row.get(4),
            max: row.get(5),
            bytes: row.optional(6)?,
            column,
        })
    }

    /// The finding, if few values are left.
    pub(crate) fn finding(&self, database: &str) -> Option<Finding> {
        let (first, own_end) = self.bounds();
        let of_column = self.column.as_ref().map(|it| (it, self.end_of_type(it.bytes)));
        let sign = self.increment.signum();
        let narrower = of_column.filter(|(_, end)| (own_end - end) * sign > 0);
        let end = narrower.map_or(own_end, |(_, end)| end);
        let (left, all) = (((end - self.last) * sign).max(0), (end - first) * sign);
        let (name, values) = (&self.name, left / self.increment.abs());
        let is_stepped = self.increment.abs() > 1 && all / self.increment.abs() > WARNING_VALUES;
        let is_below = |percent, least| {
            left * 100 <= all * percent || is_stepped && values < least && left * 2 <= all
        };
        if !is_below(WARNING_PERCENT, WARNING_VALUES) {
            return None;
        }
        let limit = narrower.map(|(it, _)| format!(" that fit column {} of {}", it.name, it.table));
        let sentence = format!(
            "sequence {name} in database {database} has {values} values left{}. After that, inserts fail",
            limit.unwrap_or_default()
        );
        let finding = Finding::new("database", "sequence-ends", sentence.replace('`', "'"));
        let finding = finding.about(format!("{database}/{name}")).remedy(self.remedy(end));
        Some(if is_below(CRITICAL_PERCENT, CRITICAL_VALUES) { finding.critical() } else { finding })
    }

    /// Its first and its last value.
    fn bounds(&self) -> (i128, i128) {
        if self.increment > 0 { (self.min, self.max) } else { (self.max, self.min) }
    }

    /// The last value of an integer type, in the direction of this sequence.
    fn end_of_type(&self, bytes: u32) -> i128 {
        let half = 1 << (8 * bytes.clamp(1, WIDEST) - 1);
        if self.increment > 0 { half - 1 } else { -half }
    }

    fn remedy(&self, end: i128) -> String {
        let has_own_limit = end == self.bounds().1 && end != self.end_of_type(self.bytes);
        if has_own_limit {
            return "Give it a wider range with ALTER SEQUENCE".to_owned();
        }
        let widen_column = self.column.as_ref().map(|Column { table, name, .. }| {
            format!("ALTER TABLE {table} ALTER {name} TYPE bigint")
        });
        // The sequence of an identity column follows the column's type.
        let follows = self.column.as_ref().is_some_and(|column| column.is_identity);
        let widen_sequence = (self.bytes < WIDEST && !follows)
            .then(|| format!("ALTER SEQUENCE {} AS bigint", self.name));
        let effect = match widen_column {
            Some(_) => {
                ". That locks and rewrites the table. Widen the columns that refer to it too"
            }
            None => "",
        };
        let statements: Vec<String> = widen_column.into_iter().chain(widen_sequence).collect();
        match statements.is_empty() {
            true => "Restart it in an unused range with ALTER SEQUENCE".to_owned(),
            // A backtick would end the printed statement, and could begin a forged one.
            false if statements.iter().any(|statement| statement.contains('`')) => {
                "Change its type, and its column's, to bigint".to_owned()
            }
            false => format!("In that database, run `{}`{effect}", statements.join("; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::finding::Severity;

    use super::*;

    const INT_MAX: i128 = i32::MAX as i128;

    #[test]
    fn a_regions_step_brings_the_warning_forward() {
        let stepped =
            |rows: i128| Sequence { increment: 64, ..serial(INT_MAX - 64 * rows) }.finding("shop");
        assert!(stepped(10_000_001).is_none());
        let [early, late] = [9_000_000, 900_000].map(|rows| stepped(rows).unwrap());
        assert!(early.sentence.contains("9000000 values left"), "{early:?}");
        assert_eq!((early.severity, late.severity), (Severity::Warning, Severity::Critical));
    }

    fn serial(last: i128) -> Sequence {
        let (table, name) = ("public.t".to_owned(), "id".to_owned());
        let column = Some(Column { table, name, bytes: 4, is_identity: false });
        let name = "public.t_id_seq".to_owned();
        Sequence { name, last, increment: 1, min: 1, max: INT_MAX, bytes: 4, column }
    }

    fn severity(sequence: &Sequence) -> Option<Severity> {
        sequence.finding("shop").map(|finding| finding.severity)
    }

    #[test]
    fn the_last_tenth_is_a_warning_and_the_last_hundredth_is_critical() {
        assert_eq!(severity(&serial(INT_MAX / 100 * 89)), None);
        assert_eq!(severity(&serial(INT_MAX / 100 * 91)), Some(Severity::Warning));
        assert_eq!(severity(&serial(INT_MAX)), Some(Severity::Critical));
        let falls = |last| Sequence { increment: -2, min: -INT_MAX - 1, max: -1, ..serial(last) };
        assert_eq!(severity(&falls(-5)), None);
        assert!(falls(-INT_MAX + 9).finding("shop").unwrap().sentence.contains(" 5 values left"));
    }

    #[test]
    fn a_column_can_end_long_before_its_sequence() {
        let wide = |last| Sequence { max: i64::MAX.into(), bytes: 8, ..serial(last) };
        let finding = wide(INT_MAX + 7).finding("shop").unwrap();
        assert!(finding.sentence.contains("0 values left that fit column id of public.t"));
        assert!(finding.remedy.contains("`ALTER TABLE public.t ALTER id TYPE bigint`"));
        assert_eq!(severity(&Sequence { column: None, ..wide(INT_MAX) }), None);
    }

    #[test]
    fn a_name_cannot_put_a_command_into_a_finding() {
        let name = "\"`quorate remove n2`\"".to_owned();
        let text = Sequence { name, ..serial(INT_MAX) }.finding("shop").unwrap().text();
        assert!(!text.contains('`'), "{text}");
    }

    #[test]
    fn a_limit_that_somebody_has_chosen_gets_no_statement() {
        let finding = Sequence { max: 1000, ..serial(990) }.finding("shop").unwrap();
        assert!(!finding.remedy.contains('`'), "{}", finding.remedy);
    }
}
