//! Reads the users for SASL DIGEST-MD5 from a JAAS login configuration, the file that ZooKeeper reads them from:
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_kafka="secret";
//! };
//! ```
//!
//! The syntax is Java's. An error has a line number and never quotes the file, since any token may be a password.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const SECTION: &str = "Server";
const USER_PREFIX: &str = "user_";
const CONTROL_FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// ZooKeeper only reads the options, so deployments for Kafka often name Kafka's module instead of its own.
const PASSWORD_MODULES: [&str; 2] = ["DigestLoginModule", "PlainLoginModule"];

/// Why a JAAS file is refused. Lines count from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JaasError {
    /// The line is not valid UTF-8.
    #[error("line {0}: the text is not valid UTF-8")]
    Encoding(usize),
    /// The line lacks what is described.
    #[error("line {0}: expected {1}")]
    Expected(usize, &'static str),
    /// A string or comment that begins in this line is not closed.
    #[error("line {0}: unterminated {1}")]
    Unterminated(usize, &'static str),
    /// The line names a Kerberos module in the `Server` section.
    #[error("line {0}: Kerberos is not supported; use DigestLoginModule")]
    Kerberos(usize),
    /// The line names another module that has no passwords.
    #[error("line {0}: unsupported login module; use DigestLoginModule")]
    Module(usize),
    /// Java would replace a part of this line's password with a system property.
    #[error(
        "line {0}: ${{...}} refers to a Java system property, which is not supported; write the password itself"
    )]
    Property(usize),
    /// The line begins a second `Server` section.
    #[error("line {0}: the file has a second Server section")]
    SecondSection(usize),
    /// There is no `Server` section.
    #[error("the file has no Server section")]
    NoSection,
    /// The `Server` section that begins in this line has no users.
    #[error("line {0}: the Server section has no user_NAME=\"password\" option")]
    NoUsers(usize),
}

type Result<T> = std::result::Result<T, JaasError>;

/// Returns the passwords in the file's `Server` section, by user.
///
/// # Errors
/// If the file is malformed, has no users, or asks for another mechanism.
pub fn parse_jaas(file: &[u8]) -> Result<BTreeMap<String, String>> {
    let text = str::from_utf8(file).map_err(|error| {
        let newlines = file[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n');
        JaasError::Encoding(newlines.count() + 1)
    })?;
    let mut tokens = Tokens::new(text.trim_start_matches('\u{feff}'))?;
    let mut server = None;
    while tokens.next != Token::End {
        let line = tokens.line;
        let is_server = tokens.text("a section name")? == SECTION;
        if is_server && server.is_some() {
            return Err(JaasError::SecondSection(line));
        }
        tokens.expect('{', "'{' after the section name")?;
        let mut users = BTreeMap::new();
        while !tokens.skip('}')? {
            module(&mut tokens, is_server.then_some(&mut users))?;
        }
        tokens.expect(';', "';' after '}'")?;
        if is_server && users.is_empty() {
            return Err(JaasError::NoUsers(line));
        }
        server = server.or(is_server.then_some(users));
    }
    server.ok_or(JaasError::NoSection)
}

/// Reads one login module with its options. Without `users`, only the syntax is checked.
fn module(tokens: &mut Tokens<'_>, mut users: Option<&mut BTreeMap<String, String>>) -> Result<()> {
    let (line, class) = (tokens.line, tokens.text("a login module or '}'")?);
    let expected = "required, requisite, sufficient or optional after the login module";
    if !CONTROL_FLAGS.contains(&tokens.text(expected)?.to_ascii_lowercase().as_str()) {
        return Err(JaasError::Expected(line, expected));
    }
    match class.rsplit('.').next() {
        _ if users.is_none() => {}
        Some("Krb5LoginModule") => return Err(JaasError::Kerberos(line)),
        Some(name) if PASSWORD_MODULES.contains(&name) => {}
        _ => return Err(JaasError::Module(line)),
    }
    while !tokens.skip(';')? {
        let (line, name) = (
            tokens.line,
            tokens.text("an option, or ';' after the last option")?,
        );
        tokens.expect('=', "'=' after the option's name")?;
        let value = tokens.text("the option's value in double quotes")?;
        let (Some(users), Some(user)) = (&mut users, name.strip_prefix(USER_PREFIX)) else {
            continue;
        };
        if user.is_empty() {
            return Err(JaasError::Expected(line, "a user name after user_"));
        }
        if value.split_once("${").is_some_and(|(_, rest)| rest.contains('}')) {
            return Err(JaasError::Property(line));
        }
        // As in Java, the last of several equal options counts.
        users.insert(user.to_owned(), value);
    }
    Ok(())
}

#[derive(PartialEq, Eq)]
enum Token {
    /// A word or a quoted string.
    Text(String),
    Symbol(char),
    End,
}

/// The tokens of a file, with one of lookahead.
struct Tokens<'a> {
    chars: Peekable<Chars<'a>>,
    next: Token,
    /// The line of `next`.
    line: usize,
    /// The line of the token before it, which is where a missing token belongs.
    previous_line: usize,
}

impl<'a> Tokens<'a> {
    fn new(text: &'a str) -> Result<Tokens<'a>> {
        let mut tokens = Tokens {
            chars: text.chars().peekable(),
            next: Token::End,
            line: 1,
            previous_line: 1,
        };
        tokens.advance()?;
        Ok(tokens)
    }

    fn text(&mut self, expected: &'static str) -> Result<String> {
        match &mut self.next {
            Token::Text(text) => {
                let text = std::mem::take(text);
                self.advance().map(|()| text)
            }
            Token::Symbol('}') | Token::End => Err(JaasError::Expected(self.previous_line, expected)),
            Token::Symbol('#') => Err(JaasError::Expected(self.line, "// or /* to begin a comment")),
            Token::Symbol(_) => Err(JaasError::Expected(self.line, expected)),
        }
    }

    /// Consumes the next token if it is this symbol.
    fn skip(&mut self, symbol: char) -> Result<bool> {
        let found = self.next == Token::Symbol(symbol);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn expect(&mut self, symbol: char, expected: &'static str) -> Result<()> {
        let missing = JaasError::Expected(self.previous_line, expected);
        self.skip(symbol)?.then_some(()).ok_or(missing)
    }

    fn advance(&mut self) -> Result<()> {
        self.previous_line = self.line;
        self.next = loop {
            match self.next_char() {
                None => break Token::End,
                Some(c) if c.is_whitespace() => {}
                Some('/') if self.chars.next_if_eq(&'/').is_some() => {
                    while self.next_char().is_some_and(|c| c != '\n') {}
                }
                Some('/') if self.chars.next_if_eq(&'*').is_some() => self.block_comment()?,
                Some('"') => break Token::Text(self.string()?),
                Some(c) if is_word(c) => {
                    let rest = std::iter::from_fn(|| self.chars.next_if(|c| is_word(*c)));
                    break Token::Text(std::iter::once(c).chain(rest).collect());
                }
                Some(c) => break Token::Symbol(c),
            }
        };
        Ok(())
    }

    /// Counts lines, and returns every kind of line ending as `\n`.
    fn next_char(&mut self) -> Option<char> {
        let c = self.chars.next()?;
        if c == '\r' {
            self.chars.next_if_eq(&'\n');
        } else if c != '\n' {
            return Some(c);
        }
        self.line += 1;
        Some('\n')
    }

    fn block_comment(&mut self) -> Result<()> {
        let unterminated = JaasError::Unterminated(self.line, "comment");
        while let Some(c) = self.next_char() {
            if c == '*' && self.chars.next_if_eq(&'/').is_some() {
                return Ok(());
            }
        }
        Err(unterminated)
    }

    fn string(&mut self) -> Result<String> {
        let (line, mut text) = (self.line, String::new());
        loop {
            let c = match self.next_char() {
                Some('"') => return Ok(text),
                Some('\\') => self.escape(),
                c => c.filter(|c| *c != '\n'),
            };
            text.push(c.ok_or(JaasError::Unterminated(line, "string"))?);
        }
    }

    /// The character that follows a backslash, as Java's `StreamTokenizer` reads it.
    fn escape(&mut self) -> Option<char> {
        Some(match self.next_char()? {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            first @ '0'..='7' => {
                let more = std::iter::from_fn(|| self.chars.next_if(|c| c.is_digit(8)));
                // The value is at most 0o377.
                let digits = std::iter::once(first).chain(more.take(if first <= '3' { 2 } else { 1 }));
                char::from(digits.fold(0, |value, digit| value * 8 + (digit as u8 - b'0')))
            }
            other => other,
        })
    }
}

/// Typographic quotes are left out, so that a password in them is refused instead of read with them.
fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '$' | '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: &str = "org.apache.zookeeper.server.auth.DigestLoginModule required";

    fn users(text: &str) -> Vec<(String, String)> {
        parse_jaas(text.as_bytes())
            .expect("a valid file")
            .into_iter()
            .collect()
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(user, password)| ((*user).into(), (*password).into()))
            .collect()
    }

    #[test]
    fn only_the_users_of_the_server_section_count() {
        let file = format!(
            "// user_comment=\"x\"\nQuorumServer {{ {DIGEST} user_peer=\"p\"; }};\n/* Server {{\n}}; **/\n\
             Server {{\n\t{DIGEST}\n  username=\"me\" user_a = \"old\" // why\n  user_a=\"//1;}}\"\n  \"user_b@x\"=bare;\n\
             org.apache.kafka.common.security.plain.PlainLoginModule OPTIONAL user_zoë=\"pä$$\";\n}};\n\
             Client {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"${{home}}\"; }};"
        );
        let expected = pairs(&[("a", "//1;}"), ("b@x", "bare"), ("zoë", "pä$$")]);
        for file in [
            format!("\u{feff}{file}"),
            file.replace('\n', "\r\n"),
            file.replace('\n', "\r"),
            file,
        ] {
            assert_eq!(users(&file), expected, "{file:?}");
        }
    }

    #[test]
    fn escapes_are_those_of_java() {
        let file = format!(r#"Server {{ {DIGEST} user_a="\"\\\t\q\101\7\477\3770"; }};"#);
        assert_eq!(users(&file), pairs(&[("a", "\"\\\tqA\x07'7ÿ0")]));
    }

    #[test]
    fn errors_have_a_line_and_no_password() {
        for (options, expected) in [
            (
                "user_a=\"hunter2\"\n};",
                "line 3: expected an option, or ';' after the last option",
            ),
            ("user_a=\"hunter2\";\n}", "line 4: expected ';' after '}'"),
            ("user_a=\"hunter2\";\n", "line 3: expected a login module or '}'"),
            ("user_a=\"hunter2;\n};", "line 3: unterminated string"),
            ("user_a=\"hunter2\\", "line 3: unterminated string"),
            ("user_a=\"x\" /* hunter2\n\n", "line 3: unterminated comment"),
            (
                "user_a \"hunter2\";};",
                "line 3: expected '=' after the option's name",
            ),
            (
                "user_a='hunter2';};",
                "line 3: expected the option's value in double quotes",
            ),
            (
                "user_a=“hunter2”;};",
                "line 3: expected the option's value in double quotes",
            ),
            (
                "user_a=x hunter2;};",
                "line 3: expected '=' after the option's name",
            ),
            (
                "user_a=\"x\";\nuser_b=\"hunter2\";};",
                "line 4: expected required, requisite",
            ),
            ("user_=\"hunter2\";};", "line 3: expected a user name after user_"),
            (
                "user_a=\"${hunter2}\";};",
                "line 3: ${...} refers to a Java system property",
            ),
            (
                "password=\"hunter2\";};",
                "line 1: the Server section has no user_NAME",
            ),
            (
                "user_a=\"hunter2\";};\nServer {};",
                "line 4: the file has a second Server section",
            ),
            (
                "user_a=\"x\";\nhunter2 required;};",
                "line 4: unsupported login module",
            ),
            (
                ";\ncom.sun.security.auth.module.Krb5LoginModule required;};",
                "line 4: Kerberos is not supported",
            ),
        ] {
            for newline in ["\n", "\r\n"] {
                let file = format!("Server {{\n{DIGEST}\n{options}").replace('\n', newline);
                let message = parse_jaas(file.as_bytes()).expect_err(options).to_string();
                assert!(
                    message.starts_with(expected) && !message.contains("hunter2"),
                    "{options:?}: {message}"
                );
            }
        }
        let message = parse_jaas(b"# users").unwrap_err().to_string();
        assert_eq!(message, "line 1: expected // or /* to begin a comment");
        assert_eq!(parse_jaas(b""), Err(JaasError::NoSection));
        assert_eq!(parse_jaas(b"//\n// \xe4\n"), Err(JaasError::Encoding(2)));
    }

    #[test]
    fn a_truncated_file_is_refused() {
        let file = format!("/* é */ Server {{ {DIGEST} user_a=\"\\101\"; }};");
        for end in 0..file.len() {
            assert!(parse_jaas(&file.as_bytes()[..end]).is_err(), "{end}");
        }
    }
}
