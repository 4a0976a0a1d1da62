//! `--config-file`: the keys of etcd's configuration file, and the flag that each stands for. Its syntax is
//! read by [`super::yaml`].

use super::find;
use super::table::{Flag, TABLE};
use super::value::{Kind, nearest};
use super::yaml::{self, Entry, Value};

/// What a configuration file says.
#[derive(Debug, Default)]
pub struct FileFlags {
    /// The flags that it sets.
    pub set: Vec<(&'static Flag, String)>,
    /// Warnings about keys that are ignored, or there twice.
    pub remarks: Vec<String>,
    /// Everything that is wrong, with the line.
    pub errors: Vec<(usize, String)>,
}

/// Below `client-transport-security` and `peer-transport-security`: the key, then the flags for clients and
/// for members. An empty name: there is no such flag.
const SECURITY: &[(&str, &str, &str)] = &[
    ("cert-file", "cert-file", "peer-cert-file"),
    ("key-file", "key-file", "peer-key-file"),
    ("client-cert-file", "client-cert-file", "peer-client-cert-file"),
    ("client-key-file", "client-key-file", "peer-client-key-file"),
    ("client-cert-auth", "client-cert-auth", "peer-client-cert-auth"),
    ("trusted-ca-file", "trusted-ca-file", "peer-trusted-ca-file"),
    ("auto-tls", "auto-tls", "peer-auto-tls"),
    ("allowed-cn", "", "peer-cert-allowed-cn"),
    (
        "allowed-hostname",
        "client-cert-allowed-hostname",
        "peer-cert-allowed-hostname",
    ),
    (
        "skip-client-san-verification",
        "peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
];

/// Below `socket-options`.
const SOCKET: &[(&str, &str, &str)] = &[
    ("reuse-port", "socket-reuse-port", ""),
    ("reuse-address", "socket-reuse-address", ""),
];

/// Keys of older releases. Most are in the sample file of those releases, from which many set-ups began. etcd
/// 3.6 skips them.
const FORMER: &[&str] = &[
    "ca-file",
    "debug",
    "discovery-fallback",
    "enable-v2",
    "experimental-enable-v2v3",
    "log-output",
    "log-package-levels",
    "proxy",
    "proxy-dial-timeout",
    "proxy-failure-wait",
    "proxy-read-timeout",
    "proxy-refresh-interval",
    "proxy-write-timeout",
];

/// Reads the text of a configuration file.
pub fn read(text: &str) -> FileFlags {
    let mut found = FileFlags::default();
    let entries = match yaml::parse(text) {
        Ok(entries) => entries,
        Err(error) => {
            found.errors.push((error.line, error.what));
            return found;
        }
    };
    for entry in last_of_each(entries, &mut found.remarks) {
        // Go's JSON library does not distinguish capitals either.
        match entry.key.to_ascii_lowercase().as_str() {
            "client-transport-security" => found.below(entry, SECURITY, |row| row.1),
            "peer-transport-security" => found.below(entry, SECURITY, |row| row.2),
            "socket-options" => found.below(entry, SOCKET, |row| row.1),
            key if FORMER.contains(&key) => found.former(&entry),
            key => match top_level(key) {
                Ok(flag) => found.add(flag, entry),
                Err(_) if entry.has_anchor && is_template(key) => {}
                Err(why) => found.errors.push((entry.line, why)),
            },
        }
    }
    found
}

/// The keys at the top of a file, and the flags that are mistaken for such keys.
fn known_keys() -> impl Iterator<Item = &'static str> {
    let sections = [
        "client-transport-security",
        "peer-transport-security",
        "socket-options",
    ];
    TABLE.iter().map(|flag| flag.name).chain(sections)
}

/// Whether a key with an anchor may exist only to hold it, as in `x-tls: &tls`. One that resembles a known key
/// is more likely misspelt.
fn is_template(key: &str) -> bool {
    key.starts_with("x-") || nearest(key, known_keys()).is_none()
}

/// As in etcd, the last of several equal keys counts. Here this also holds for keys that differ in capitals.
fn last_of_each(entries: Vec<Entry>, remarks: &mut Vec<String>) -> Vec<Entry> {
    let mut last: Vec<Entry> = Vec::new();
    for entry in entries {
        if let Some(at) = last
            .iter()
            .position(|other| other.key.eq_ignore_ascii_case(&entry.key))
        {
            let Entry { key, line, .. } = last.remove(at);
            remarks.push(format!(
                "duplicate key {key} in the configuration file: line {} overrides line {line}",
                entry.line
            ));
        }
        last.push(entry);
    }
    last
}

/// The flag that a key stands for, unless the key belongs elsewhere or does not exist.
fn top_level(key: &str) -> Result<&'static Flag, String> {
    // etcd itself spells this key differently from its flag.
    let name = match key {
        "experimental-snapshot-catch-up-entries" => "experimental-snapshot-catchup-entries",
        key => key,
    };
    let places = [
        (
            "client-transport-security",
            SECURITY.iter().map(|row| (row.0, row.1)).collect::<Vec<_>>(),
        ),
        (
            "peer-transport-security",
            SECURITY.iter().map(|row| (row.0, row.2)).collect(),
        ),
        (
            "socket-options",
            SOCKET.iter().map(|row| (row.0, row.1)).collect(),
        ),
    ];
    for (place, keys) in places {
        if let Some((below, _)) = keys.iter().find(|(_, flag)| *flag == name) {
            return Err(format!(
                "{key} is not valid at the top level; set it as {below} under {place}"
            ));
        }
    }
    match find(name) {
        Some(flag) if flag.kind != Kind::Ignored && !matches!(name, "version" | "config-file") => Ok(flag),
        _ => Err(unknown(key, known_keys())),
    }
}

fn unknown(key: &str, known: impl Iterator<Item = &'static str>) -> String {
    let hint = nearest(key, known).map_or(String::new(), |name| format!(" (did you mean {name}?)"));
    format!("unknown key {key}{hint}")
}

type Row = (&'static str, &'static str, &'static str);

impl FileFlags {
    fn former(&mut self, entry: &Entry) {
        if entry.value != Value::Null {
            self.remarks.push(format!(
                "{} in the configuration file is obsolete and has no effect",
                entry.key
            ));
        }
    }

    /// Reads the keys below a top-level key.
    fn below(&mut self, above: Entry, rows: &'static [Row], flag: fn(&Row) -> &'static str) {
        let entries = match above.value {
            Value::Null => return,
            Value::Keys(entries) => entries,
            _ => {
                let what = format!("{} must be a mapping", above.key);
                return self.errors.push((above.line, what));
            }
        };
        for entry in last_of_each(entries, &mut self.remarks) {
            let key = entry.key.to_ascii_lowercase();
            match rows.iter().find(|row| row.0 == key).map(flag) {
                Some("") if entry.value == Value::Null || entry.value == Value::List(vec![]) => {}
                Some("") => {
                    let what = format!("{key} is not supported under {}", above.key);
                    self.errors.push((entry.line, what));
                }
                Some(name) => self.add(find(name).expect("the rows name flags of the table"), entry),
                // The sample file of older releases had this key, but etcd never read it. Enforcing it now
                // would lock out the members of a cluster that has always run without client certificates.
                None if key == "peer-client-cert-auth" => self.remarks.push(format!(
                    "{key} under {} has no effect, as in etcd; the correct key is client-cert-auth",
                    above.key
                )),
                None if FORMER.contains(&key.as_str()) => self.former(&entry),
                None => {
                    let what = format!("{}: {}", above.key, unknown(&key, rows.iter().map(|row| row.0)));
                    self.errors.push((entry.line, what));
                }
            }
        }
    }

    fn add(&mut self, flag: &'static Flag, entry: Entry) {
        match flag_value(flag.kind, entry.value) {
            // As in etcd, an empty value leaves the default.
            Ok(value) if value.is_empty() => {}
            Ok(value) => self.set.push((flag, value)),
            Err(why) => self.errors.push((entry.line, format!("{}: {why}", entry.key))),
        }
    }
}

/// The value in the form that the flag takes.
fn flag_value(kind: Kind, value: Value) -> Result<String, String> {
    let text = match (kind, value) {
        (_, Value::Null) => String::new(),
        (Kind::List, Value::List(items)) => {
            let texts = items.into_iter().map(|item| match item {
                Value::Plain(text) | Value::Quoted(text) => Ok(text),
                Value::Null => Err("the list has an empty item"),
                Value::List(_) | Value::Keys(_) => Err("list items must be strings"),
            });
            texts.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        (_, Value::List(_)) => return Err("expected a single value, found a list".to_owned()),
        (_, Value::Keys(_)) => return Err("a mapping is not allowed here".to_owned()),
        (Kind::Text | Kind::List, Value::Quoted(text)) => text,
        (Kind::Text | Kind::List, Value::Plain(text)) if is_ambiguous(&text) => {
            return Err(format!("{text} is ambiguous in YAML; quote it: \"{text}\""));
        }
        (Kind::Bool, Value::Plain(text)) => match text.to_ascii_lowercase().as_str() {
            "yes" | "on" | "y" => "true".to_owned(),
            "no" | "off" | "n" => "false".to_owned(),
            _ => text,
        },
        // etcd counts nanoseconds in its file.
        (Kind::Duration, Value::Plain(text)) => {
            whole_number(&text).map_or(text, |number| format!("{number}ns"))
        }
        (Kind::Uint | Kind::Int, Value::Plain(text)) => {
            let digits = text.replace('_', "");
            if is_number(&digits) && digits.len() > 1 && digits.starts_with('0') {
                return Err(format!(
                    "{text} has a leading zero, which YAML reads as an octal number"
                ));
            }
            whole_number(&text).map_or(text, |number| number.to_string())
        }
        (_, Value::Plain(text) | Value::Quoted(text)) => text,
    };
    kind_check(kind, &text)?;
    Ok(text)
}

fn kind_check(kind: Kind, text: &str) -> Result<(), String> {
    match text.is_empty() {
        true => Ok(()),
        false => kind
            .check(text)
            .map_err(|expected| format!("{text:?} is not {expected}")),
    }
}

/// A whole number in any of YAML's notations. Helm prints large ones as floats: `8.589934592e+09`.
fn whole_number(text: &str) -> Option<i128> {
    let text = text.replace('_', "");
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = text.strip_prefix(prefix) {
            return u64::from_str_radix(digits, radix).ok().map(i128::from);
        }
    }
    // A float is displayed without an exponent, and without a point if it is whole.
    text.parse()
        .ok()
        .or_else(|| text.parse::<f64>().ok()?.to_string().parse().ok())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether YAML reads a text without quotes as a number or a boolean that has another normal form: `007` as
/// 7, and `on` as true. etcd refuses all of these.
fn is_ambiguous(text: &str) -> bool {
    let digits = text.replace('_', "");
    // Rust takes `inf` for a number, too.
    let has_digit = text.contains(|c: char| c.is_ascii_digit());
    let other_number = (has_digit && digits.parse::<f64>().is_ok()) || digits.starts_with("0x");
    let normal = is_number(text) && (text.len() == 1 || !text.starts_with('0'));
    let boolean = ["y", "n", "yes", "no", "on", "off"].contains(&text.to_ascii_lowercase().as_str());
    (other_number && !normal) || boolean
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> Vec<(&'static str, String)> {
        let found = read(text);
        assert_eq!(found.errors, [], "{text}");
        let set = found.set.into_iter();
        set.map(|(flag, value)| (flag.name, value)).collect()
    }

    fn one(text: &str) -> String {
        let mut set = set(text);
        assert_eq!(set.len(), 1, "{text}: {set:?}");
        set.remove(0).1
    }

    fn error(text: &str) -> String {
        let errors = read(text).errors;
        assert_eq!(errors.len(), 1, "{text}: {errors:?}");
        errors[0].1.clone()
    }

    #[test]
    fn values_have_the_form_of_their_flags() {
        for (text, value) in [
            ("name: n1", "n1"),
            ("NAME: n1", "n1"),
            ("name: 7", "7"),
            ("name: '007'", "007"),
            ("name: inf", "inf"),
            (
                "initial-cluster: a=http://1.2.3.4:1,b=http://1.2.3.5:1",
                "a=http://1.2.3.4:1,b=http://1.2.3.5:1",
            ),
            ("heartbeat-interval: \"250\"", "250"),
            ("snapshot-count: 10_000", "10000"),
            ("quota-backend-bytes: 8.589934592e+09", "8589934592"),
            ("quota-backend-bytes: 9007199254740993", "9007199254740993"),
            ("quota-backend-bytes: -1", "-1"),
            ("heartbeat-interval: 250.0", "250"),
            ("max-request-bytes: 0x100000", "1048576"),
            ("corrupt-check-time: 3.6e+12", "3600000000000ns"),
            ("---\nname: n1\n---\n# nothing\n---\n", "n1"),
            ("pre-vote: yes", "true"),
            ("strict-reconfig-check: 'false'", "false"),
            ("corrupt-check-time: 3600000000000", "3600000000000ns"),
            ("corrupt-check-time: 1h", "1h"),
            ("log-outputs: [stderr, a.log]", "stderr,a.log"),
            ("log-outputs: stderr", "stderr"),
            ("name: a\nname: b", "b"),
            ("experimental-snapshot-catch-up-entries: 5", "5"),
        ] {
            assert_eq!(one(text), value, "{text}");
        }
        assert_eq!(
            set("data-dir:\nwal-dir: ''\ncors: ~\nproxy: 'off'\ndiscovery-fallback: proxy"),
            []
        );
    }

    #[test]
    fn keys_about_certificates_are_below_two_others() {
        let both = "client-transport-security:\n  cert-file: a.pem\n  allowed-cn:\npeer-transport-security:\n  \
                    cert-file: b.pem\n  client-cert-auth: true\n  allowed-cn: [x, y]\n";
        let expected = [
            ("cert-file", "a.pem"),
            ("peer-cert-file", "b.pem"),
            ("peer-client-cert-auth", "true"),
            ("peer-cert-allowed-cn", "x,y"),
        ];
        assert_eq!(set(both), expected.map(|(name, value)| (name, value.to_owned())));
        assert_eq!(
            error("peer-auto-tls: true"),
            "peer-auto-tls is not valid at the top level; set it as auto-tls under peer-transport-security"
        );
        assert!(error("client-transport-security: {allowed-cn: [a]}").contains("not supported"));
        assert!(error("client-transport-security: x").contains("must be a mapping"));
        assert!(error("peer-transport-security:\n  cert-fil: x").contains("did you mean cert-file?"));
    }

    #[test]
    fn values_of_the_wrong_shape_are_refused() {
        for (text, why) in [
            ("heartbeat-interval: 1.5", "not a whole number"),
            ("heartbeat-interval: 1e30", "not a whole number"),
            ("heartbeat-interval: nan", "not a whole number"),
            ("log-outputs: [[a]]", "must be strings"),
            ("log-outputs: [~]", "empty item"),
            ("socket-options: {reuse-port: {a: b}}", "a mapping is not allowed"),
        ] {
            assert!(error(text).contains(why), "{text}");
        }
    }

    #[test]
    fn blocks_and_lists_may_be_aliased_and_merged() {
        let templates =
            "x-a: &a {cert-file: a, key-file: a}\ndefaults: {b: &b {key-file: b}, names: &n [x, y]}\n";
        for (peer, expected) in [
            ("*a", "peer-cert-file=a peer-key-file=a"),
            ("{<<: *a, key-file: c}", "peer-cert-file=a peer-key-file=c"),
            ("{<<: [*b, *a]}", "peer-key-file=b peer-cert-file=a"),
            ("{allowed-cn: *n}", "peer-cert-allowed-cn=x,y"),
        ] {
            let text = format!("{templates}peer-transport-security: {peer}");
            let flags: Vec<String> = set(&text)
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            assert_eq!(flags.join(" "), expected);
            assert_eq!(read(&text).remarks, [""; 0]);
        }
        // This is what etcd does.
        let merged_later = "name: a\n<<: {name: b}";
        assert_eq!(one(merged_later), "b");
        assert!(read(merged_later).remarks[0].contains("line 2 overrides"));
        let misspelt = error("client-transport-securty: &a {auto-tls: true}\npeer-transport-security: *a");
        assert!(
            misspelt.contains("did you mean client-transport-security?"),
            "{misspelt}"
        );
    }

    #[test]
    fn the_misnamed_key_of_an_old_sample_is_ignored_with_a_warning() {
        let text = "peer-transport-security:\n  peer-client-cert-auth: true\n";
        assert_eq!(set(text), []);
        assert!(read(text).remarks[0].ends_with("the correct key is client-cert-auth"));
    }

    #[test]
    fn the_last_of_equal_keys_counts_with_a_warning() {
        let found = read("name: a\nmax-wals: 5\nname: b\n");
        let names = found.set.iter().filter(|(flag, _)| flag.name == "name");
        assert_eq!(names.map(|(_, value)| value.as_str()).collect::<Vec<_>>(), ["b"]);
        assert_eq!(
            found.remarks,
            ["duplicate key name in the configuration file: line 3 overrides line 1"]
        );
    }

    #[test]
    fn everything_that_is_wrong_is_said_at_once_with_its_line() {
        let found =
            read("name: 007\nelection-timout: 1\nheartbeat-interval: soon\nmax-wals: 010\nname2: [a]\n");
        let lines: Vec<usize> = found.errors.iter().map(|error| error.0).collect();
        assert_eq!(lines, [1, 2, 3, 4, 5]);
        let says = |at: usize, part: &str| assert!(found.errors[at].1.contains(part), "{:?}", found.errors);
        says(0, "quote it: \"007\"");
        says(1, "unknown key election-timout (did you mean election-timeout?)");
        says(2, "\"soon\" is not a whole number");
        says(3, "octal");
        for ambiguous in ["on", "No", "1.0", "1e3", "1_000", "0x10", "-5"] {
            assert!(
                error(&format!("initial-cluster-token: {ambiguous}")).contains("quote it"),
                "{ambiguous}"
            );
        }
    }
}
