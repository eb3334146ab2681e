//! Full-screen output that is redrawn until the user quits. Then the terminal is restored.

use std::io::{self, IsTerminal, Stdin, Write};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};

/// Switches to the alternate screen, without line wrapping and cursor.
const BEGIN: &str = "\x1b[?1049h\x1b[?7l\x1b[?25l";
/// Restores the normal screen.
const END: &str = "\x1b[?25h\x1b[?7h\x1b[?1049l";
/// The byte that Ctrl-C sends. Signals from the keyboard are off, because Ctrl-Z would leave the
/// alternate screen open.
const CTRL_C: u8 = 3;

/// The terminal in full-screen mode, until this is dropped.
pub struct Terminal {
    /// Standard input and its former settings. `None` if standard input is no terminal.
    keys: Option<(AsyncFd<Stdin>, Termios)>,
}

impl Terminal {
    /// Starts full-screen mode.
    ///
    /// # Errors
    /// When keys cannot be read.
    pub fn open() -> io::Result<Self> {
        let stdin = io::stdin();
        let keys = match stdin.is_terminal() {
            false => None,
            true => {
                let before = tcgetattr(&stdin)?;
                let mut now = before.clone();
                now.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
                #[expect(deprecated, reason = "the replacement is unsafe")]
                let keys = AsyncFd::new(stdin)?;
                tcsetattr(keys.get_ref(), OptionalActions::Now, &now)?;
                Some((keys, before))
            }
        };
        let terminal = Self { keys };
        write(BEGIN)?;
        Ok(terminal)
    }

    /// Replaces the text on the screen.
    ///
    /// # Errors
    /// When the terminal is gone.
    pub fn show(&self, text: &str) -> io::Result<()> {
        let size = tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_row));
        // Lines are overwritten instead of clearing the screen first, which would flicker.
        let lines: Vec<String> =
            fit(text, size).into_iter().map(|line| format!("\x1b[K{line}")).collect();
        write(&format!("\x1b[H{}\x1b[J", lines.join("\n")))
    }

    /// Waits until the user types `q` or Ctrl-C, or the process gets a signal to end.
    ///
    /// # Errors
    /// When keys or signals cannot be received.
    pub async fn wait_for_quit(&self) -> io::Result<()> {
        let [mut interrupt, mut terminate, mut hang_up] = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        tokio::select! {
            read = self.read_keys() => read,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            _ = hang_up.recv() => Ok(()),
        }
    }

    async fn read_keys(&self) -> io::Result<()> {
        let Some((keys, _)) = &self.keys else { return std::future::pending().await };
        loop {
            let mut ready = keys.readable().await?;
            let mut typed = [0; 64];
            let n = rustix::io::read(keys.get_ref(), &mut typed)?;
            ready.clear_ready();
            if n == 0 || typed[..n].iter().any(|key| [b'q', b'Q', CTRL_C].contains(key)) {
                return Ok(());
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Errors do not matter: the terminal may be closed already.
        let _ = write(END);
        if let Some((keys, before)) = &self.keys {
            let _ = tcsetattr(keys.get_ref(), OptionalActions::Now, before);
        }
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// The lines that fit a window with this many rows. 0 rows means that the size is unknown.
fn fit(text: &str, rows: usize) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if rows > 0 && lines.len() > rows {
        let more = lines.len() - (rows - 1);
        lines.truncate(rows - 1);
        lines.push(format!("… {more} more lines: enlarge the window"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_window_shows_the_number_of_hidden_lines() {
        assert_eq!(fit("a\nb\nc\n", 3), ["a", "b", "c"]);
        assert_eq!(fit("a\nb\nc\n", 0).len(), 3);
        assert_eq!(fit("a\nb\nc\nd\n", 3)[1..], ["b", "… 2 more lines: enlarge the window"]);
        assert_eq!(fit("a\nb\n", 1), ["… 2 more lines: enlarge the window"]);
    }
}
