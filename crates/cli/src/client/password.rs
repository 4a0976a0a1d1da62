//! Reads passwords from people and from pipes. [`ask`] opens the terminal if standard input is something
//! else, so that `quorate put key < file` can ask for one. Under etcdctl's name it reads standard input
//! instead, as etcdctl does.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use super::Failure;
use crate::output;
use crate::program_name::runs_as_etcdctl;
use crate::text::Lines;

/// `$(cat FILE)` passes a file's byte order mark on, and nobody could type it.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Refuses a password that must not be given to a user.
pub fn check_new(password: &str) -> Result<(), Failure> {
    if password.is_empty() {
        return Err(Failure::usage("the password must not be empty"));
    }
    if password.starts_with(BYTE_ORDER_MARK) {
        return Err(Failure::usage(
            "the password begins with a byte order mark; remove it, or give the file as standard input",
        ));
    }
    Ok(())
}

/// Warns about a login with a byte order mark. It is sent as it is, because a stored password may have the mark.
pub fn warn_if_marked(password: &str) {
    if password.starts_with(BYTE_ORDER_MARK) {
        output::report(
            "warning: the password begins with a byte order mark, which counts as a part of it. If the login \
             fails, remove the mark; otherwise change the password with `quorate user passwd`",
        );
    }
}

/// Asks for the password to log in with.
pub fn ask(user: &str) -> Result<String, Failure> {
    let user = output::readable(user.as_bytes());
    if runs_as_etcdctl() && !io::stdin().is_terminal() {
        // Scripts skip this line of etcdctl's output.
        output::print(b"Password: \n");
        return match piped_password(&mut unbuffered_stdin()?)?.as_str() {
            "" => Err(Failure::usage(format!(
                "no password for {user} on standard input; pipe it in or set ETCDCTL_PASSWORD"
            ))),
            password => Ok(password.to_owned()),
        };
    }
    let mut terminal = Terminal::open().map_err(|_| {
        Failure::usage(format!(
            "cannot prompt for the password of {user} without a terminal; set ETCDCTL_PASSWORD"
        ))
    })?;
    terminal.ask(&format!("Password for {user}: "))
}

/// A new password for a user: typed twice on a terminal, or else the first line of standard input. Programs
/// that call etcdctl write it twice, too.
pub fn choose(user: &str, interactive: bool) -> Result<String, Failure> {
    let password = if interactive && io::stdin().is_terminal() {
        let mut terminal = Terminal::open().map_err(unreadable)?;
        let user = output::readable(user.as_bytes());
        let first = terminal.ask(&format!("New password for {user}: "))?;
        if !first.is_empty() && terminal.ask("Confirm password: ")? != first {
            return Err(Failure::usage("the passwords do not match; nothing was changed"));
        }
        first
    } else {
        let mut input = unbuffered_stdin()?;
        let first = piped_password(&mut input)?;
        let again = match interactive && runs_as_etcdctl() {
            true => piped_password(&mut input)?,
            false => String::new(),
        };
        if !again.is_empty() && again != first {
            return Err(Failure::usage(
                "given passwords are different: nothing was changed",
            ));
        }
        first
    };
    check_new(&password)?;
    if password.trim() != password {
        output::report(
            "warning: the password begins or ends with white space. etcdctl removes that from a password on \
             standard input, so this user must log in with --password or ETCDCTL_PASSWORD",
        );
    }
    Ok(password)
}

/// The next line as a password. etcdctl removes the white space around it, both when it creates a user and when
/// it logs in. Under Quorate's own name the line is kept, as `ETCDCTL_PASSWORD=$(cat FILE)` keeps it.
fn piped_password(input: &mut Lines<File>) -> Result<String, Failure> {
    let line = input.read().map_err(unreadable)?.unwrap_or_default();
    Ok(if runs_as_etcdctl() {
        line.trim().to_owned()
    } else {
        line
    })
}

/// What follows a password on standard input is for a transaction, or for the command that `lock` runs. A
/// buffer would take it from that command.
fn unbuffered_stdin() -> Result<Lines<File>, Failure> {
    let descriptor = io::stdin().as_fd().try_clone_to_owned();
    descriptor.map(File::from).map(Lines::new).map_err(unreadable)
}

fn unreadable(error: io::Error) -> Failure {
    Failure::refused(format!("cannot read the password: {error}"))
}

/// The terminal at which the user types.
struct Terminal {
    input: File,
    output: Box<dyn Write>,
}

impl Terminal {
    /// Standard input if that is a terminal, or else the terminal that the program was started from.
    fn open() -> io::Result<Terminal> {
        let stdin = io::stdin();
        if stdin.is_terminal() {
            return Ok(Terminal {
                input: stdin.as_fd().try_clone_to_owned()?.into(),
                output: Box::new(io::stderr()),
            });
        }
        let tty = OpenOptions::new().read(true).write(true).open("/dev/tty")?;
        Ok(Terminal {
            input: tty.try_clone()?,
            output: Box::new(tty),
        })
    }

    fn ask(&mut self, prompt: &str) -> Result<String, Failure> {
        let typed = self.read_hidden(prompt).map_err(unreadable)?;
        // The user's Enter was not shown.
        let _ = self.output.write_all(b"\n");
        typed.ok_or_else(|| Failure::refused("password entry was canceled; nothing was changed"))
    }

    /// A line that is not shown; `None` if the user gives up.
    fn read_hidden(&mut self, prompt: &str) -> io::Result<Option<String>> {
        let _hidden = Hidden::new(&self.input)?;
        self.output.write_all(prompt.as_bytes())?;
        self.output.flush()?;
        typed(&mut &self.input)
    }
}

/// Reads keys up to Enter. The terminal passes all of them on, also Ctrl-C: a program that ended by that
/// signal would leave the terminal without echo.
fn typed(keys: &mut impl Read) -> io::Result<Option<String>> {
    const CTRL_C: u8 = 3;
    const CTRL_D: u8 = 4;
    const CTRL_U: u8 = 21;
    let mut line = Vec::new();
    let mut key = [0];
    while keys.read(&mut key)? > 0 {
        match key[0] {
            b'\n' | b'\r' => {
                let text = String::from_utf8(line).map_err(io::Error::other)?;
                return Ok(Some(text));
            }
            CTRL_C | CTRL_D => return Ok(None),
            CTRL_U => line.clear(),
            // Backspace removes a character. In UTF-8 it may have several bytes, and all but the first begin
            // with the bits 10.
            8 | 127 => while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            byte => line.push(byte),
        }
    }
    Ok(None)
}

/// A terminal that shows nothing of what is typed. Dropping this restores its settings.
struct Hidden<'a> {
    terminal: &'a File,
    before: Termios,
}

impl Hidden<'_> {
    fn new(terminal: &File) -> io::Result<Hidden<'_>> {
        let before = tcgetattr(terminal)?;
        let mut hidden = before.clone();
        hidden.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
        hidden.special_codes[SpecialCodeIndex::VMIN] = 1;
        hidden.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(terminal, OptionalActions::Now, &hidden)?;
        Ok(Hidden { terminal, before })
    }
}

impl Drop for Hidden<'_> {
    fn drop(&mut self) {
        // A terminal that is gone needs no settings.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_a_line() {
        let typed = |keys: &str| typed(&mut keys.as_bytes()).expect("text");
        assert_eq!(typed("secret\nrest").as_deref(), Some("secret"));
        assert_eq!(typed("wrong\u{15}aö\u{7f}b\r").as_deref(), Some("ab"));
        assert_eq!(typed("\u{7f}\n").as_deref(), Some(""));
        assert_eq!((typed("sec\u{3}\n"), typed("sec")), (None, None));
    }
}
