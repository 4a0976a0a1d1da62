//! Where values come from: the command line, the `ETCD_*` variables, the configuration file. The table of
//! flags says what is known, and which values are taken.

use std::collections::BTreeMap;

use super::errors::{FlagError, FlagErrors};
use super::table::{Flag, Section, Support, TABLE};
use super::value::nearest;
use super::{Action, Origin, Values, file, find, renamed, variables};

impl Values {
    /// Parses `args` (without the program's and the sub-command's name) and the environment `env`. A flag
    /// wins over its variable, and a configuration file over both.
    pub fn parse(
        args: impl IntoIterator<Item = String>,
        env: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Values, FlagErrors> {
        let (values, errors) = Values::read(args, env);
        match errors.is_empty() {
            true => Ok(values),
            false => Err(FlagErrors(errors)),
        }
    }

    /// Like [`parse`](Values::parse). Returns what is right, too, if something is wrong.
    pub fn read(
        args: impl IntoIterator<Item = String>,
        env: impl IntoIterator<Item = (String, String)>,
    ) -> (Values, Vec<FlagError>) {
        let mut values = Values::default();
        let mut errors = Vec::new();
        values.parse_args(args, &mut errors);
        if values.action == Action::Run {
            let env: BTreeMap<String, String> =
                env.into_iter().filter(|(k, _)| k.starts_with("ETCD_")).collect();
            let path = match values.get("config-file") {
                "" => env.get("ETCD_CONFIG_FILE").cloned().unwrap_or_default(),
                path => path.to_owned(),
            };
            match path.is_empty() {
                true => values.parse_env(env, &mut errors),
                false => values.read_file(&path, &env, &mut errors),
            }
            values.check_support(&mut errors);
            errors.extend(renamed::conflicts(&values));
        }
        (values, errors)
    }

    /// Go's rules: one or two dashes, `-flag=value` or `-flag value`. A boolean takes its value only after
    /// `=`. The last of several settings wins.
    fn parse_args(&mut self, args: impl IntoIterator<Item = String>, errors: &mut Vec<FlagError>) {
        let mut args = args.into_iter().peekable();
        while let Some(arg) = args.next() {
            let rest = arg
                .strip_prefix('-')
                .map(|rest| rest.strip_prefix('-').unwrap_or(rest));
            let (name, inline) = match rest.and_then(|rest| rest.split_once('=')) {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (rest.unwrap_or_default(), None),
            };
            if name.is_empty() || name.starts_with('-') {
                errors.push(FlagError::NotAFlag(arg));
                continue;
            }
            if matches!(name, "h" | "help") {
                self.action = Action::Help;
                return;
            }
            let Some(flag) = find(name) else {
                errors.push(FlagError::Unknown {
                    name: name.to_owned(),
                    nearest: nearest(name, TABLE.iter().map(|flag| flag.name)),
                });
                // What follows is its value, if it is no flag.
                if inline.is_none() {
                    args.next_if(|next| !next.starts_with('-'));
                }
                continue;
            };
            let value = match inline {
                Some(value) => Some(value),
                None if flag.kind.stands_alone() => Some("true".to_owned()),
                None => args.next(),
            };
            match value {
                Some(value) => self.put(flag, value, Origin::Flag, errors),
                None => errors.push(FlagError::NoValue(flag.name)),
            }
        }
        if self.set.contains_key("version") && self.is_true("version") {
            self.action = Action::Version;
        }
    }

    fn parse_env(&mut self, env: BTreeMap<String, String>, errors: &mut Vec<FlagError>) {
        let known = variables();
        for (variable, value) in env {
            let Some(flag) = known.get(&variable) else {
                // Kubernetes sets ETCD_PORT and the like in every pod beside a service of that name. So an
                // unknown variable cannot be an error like an unknown flag. It is none in etcd either.
                let nearest = nearest(&variable, known.keys().map(String::as_str));
                let hint = nearest.map_or(String::new(), |name| format!(" (did you mean {name}?)"));
                self.remarks.push(format!(
                    "unknown environment variable {variable} has no effect{hint}"
                ));
                continue;
            };
            if self.is_set(flag.name) {
                self.remarks.push(format!(
                    "environment variable {variable} is shadowed by --{}",
                    flag.name
                ));
            } else if !value.is_empty() {
                self.put(flag, value, Origin::Env, errors);
            }
        }
    }

    /// Replaces the values of the command line with those of a configuration file, and then adds what still
    /// applies of the flags and variables.
    fn read_file(&mut self, path: &str, env: &BTreeMap<String, String>, errors: &mut Vec<FlagError>) {
        let mut beside = std::mem::take(&mut self.set);
        for (variable, flag) in variables() {
            if let Some(value) = env.get(&variable).filter(|value| !value.is_empty()) {
                beside.entry(flag.name).or_insert((value.clone(), Origin::Env));
            }
        }
        beside.remove("config-file");
        let text = match crate::text::read(path) {
            Ok(text) => text,
            Err(error) => {
                let why = error.to_string();
                let path = path.to_owned();
                return errors.push(FlagError::NoFile { path, why });
            }
        };
        let settings = file::read(&text);
        if settings.set.is_empty() && settings.errors.is_empty() {
            return errors.push(FlagError::EmptyFile(path.to_owned()));
        }
        errors.extend(settings.errors.into_iter().map(|(line, what)| {
            let path = path.to_owned();
            FlagError::InFile { path, line, what }
        }));
        self.remarks.extend(settings.remarks);
        let set = settings.set.into_iter();
        self.set = set
            .map(|(flag, value)| (flag.name, (value, Origin::File)))
            .collect();

        // etcd ignores all of these, and setups rely on that. But a file that was written for etcd cannot have
        // Quorate's own settings, and one that drops a TLS setting may admit any client.
        let mut ignored = Vec::new();
        for (name, (value, origin)) in beside {
            let flag = find(name).expect("only flags of the table are ever set");
            let what = origin.name_of(name);
            if self.is_set(name) {
                ignored.push(what);
            } else if flag.is_own() {
                self.put(flag, value, origin, errors);
            } else if flag.section == Section::Tls && !flag.kind.same(&value, flag.default) {
                let path = path.to_owned();
                errors.push(FlagError::DroppedByFile { what, path });
            } else {
                ignored.push(what);
            }
        }
        if !ignored.is_empty() {
            let ignored = ignored.join(", ");
            self.remarks.push(format!(
                "ignoring {ignored} because the configuration file {path} is used"
            ));
        }
    }

    fn put(&mut self, flag: &'static Flag, value: String, origin: Origin, errors: &mut Vec<FlagError>) {
        if let Err(expected) = flag.kind.check(&value) {
            let what = origin.name_of(flag.name);
            let expected = format!("{expected} ({})", flag.about.trim_end_matches('.'));
            return errors.push(FlagError::BadValue {
                what,
                value,
                expected,
            });
        }
        self.set.insert(flag.name, (value, origin));
    }

    /// Refuses what would not behave as the operator asked.
    fn check_support(&mut self, errors: &mut Vec<FlagError>) {
        for (name, (value, _)) in &self.set {
            let flag = find(name).expect("only flags of the table are ever set");
            if flag.support == Support::AsEtcd || flag.kind.same(value, flag.default) {
                continue;
            }
            let is_taken = match flag.support {
                Support::AsEtcd | Support::NoEffect => true,
                Support::DefaultOnly => false,
            };
            let what = self.called(name);
            match is_taken {
                true => self.remarks.push(format!("{what} has no effect: {}", flag.about)),
                false => errors.push(FlagError::Refused {
                    what,
                    value: value.clone(),
                    why: flag.about,
                }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str], env: &[(&str, &str)]) -> Result<Values, FlagErrors> {
        Values::parse(
            args.iter().map(|s| (*s).to_owned()),
            env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())),
        )
    }

    fn errors(args: &[&str]) -> Vec<FlagError> {
        parse(args, &[]).expect_err("refused").0
    }

    #[test]
    fn flags_are_accepted_in_every_form_of_go() {
        for args in [
            &["--name=n1"][..],
            &["--name", "n1"],
            &["-name", "n1"],
            &["-name=n1"],
            &["--name=n0", "--name=n1"],
        ] {
            assert_eq!(parse(args, &[]).unwrap().get("name"), "n1", "{args:?}");
        }
        let values = parse(&["--pre-vote", "--name", "n1"], &[]).unwrap();
        assert_eq!(
            values.get("name"),
            "n1",
            "a boolean does not take the next argument"
        );
        assert_eq!(errors(&["--name"]), [FlagError::NoValue("name")]);
        assert_eq!(errors(&["n1"]), [FlagError::NotAFlag("n1".into())]);
        assert_eq!(
            errors(&["--pre-vote", "true"]),
            [FlagError::NotAFlag("true".into())]
        );
        assert_eq!(errors(&["---name=x"]), [FlagError::NotAFlag("---name=x".into())]);
        assert_eq!(parse(&["-h"], &[]).unwrap().action, Action::Help);
        assert_eq!(parse(&["--version"], &[]).unwrap().action, Action::Version);
    }

    #[test]
    fn an_unknown_flag_names_the_nearest() {
        let error = parse(&["--listen-client-url=http://127.0.0.1:1"], &[]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "unknown flag --listen-client-url (did you mean --listen-client-urls?)"
        );
        let error = parse(&["--zzzzzzzzzzzzzzzz"], &[]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "unknown flag --zzzzzzzzzzzzzzzz (quorate serve --help lists all flags)"
        );
    }

    #[test]
    fn a_flag_wins_over_its_variable_and_both_are_checked() {
        let values = parse(
            &["--name", "flag"],
            &[("ETCD_NAME", "env"), ("ETCD_DATA_DIR", "/d")],
        )
        .unwrap();
        assert_eq!((values.get("name"), values.get("data-dir")), ("flag", "/d"));
        assert_eq!(values.called("data-dir"), "ETCD_DATA_DIR");
        assert_eq!(
            values.remarks,
            ["environment variable ETCD_NAME is shadowed by --name"]
        );
        let error = parse(&[], &[("ETCD_HEARTBEAT_INTERVAL", "soon")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "ETCD_HEARTBEAT_INTERVAL: \"soon\" is not a whole number (Interval between the leader's heartbeats, in milliseconds)"
        );
        let error = parse(&[], &[("ETCD_DISCOVERY", "x")]).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("ETCD_DISCOVERY=x is not supported: "),
            "{error}"
        );
    }

    #[test]
    fn an_unknown_variable_is_a_remark_not_an_error() {
        let values = parse(&[], &[("ETCD_PORT", "tcp://1.2.3.4:1"), ("HOME", "/")]).unwrap();
        assert_eq!(values.remarks.len(), 1);
        for version in ["3.5.21", "true"] {
            let values = parse(&[], &[("ETCD_VERSION", version)]).unwrap();
            assert_eq!(
                (values.action, values.remarks.len()),
                (Action::Run, 1),
                "{version}"
            );
        }
        let values = parse(&[], &[("ETCD_INITIAL_CLUSTR", "a=b")]).unwrap();
        assert_eq!(
            values.remarks,
            [
                "unknown environment variable ETCD_INITIAL_CLUSTR has no effect (did you mean ETCD_INITIAL_CLUSTER?)"
            ]
        );
    }

    #[test]
    fn unsupported_values_are_refused_and_defaults_are_not() {
        parse(
            &["--pre-vote=1", "--unsafe-no-fsync=false", "--auth-token=simple"],
            &[],
        )
        .unwrap();
        for args in ["--discovery=a", "--discovery-user=root"] {
            let errors = errors(&[args]);
            assert!(
                matches!(errors[..], [FlagError::Refused { .. }]),
                "{args}: {errors:?}"
            );
        }
        let values = parse(&["--snapshot-count=5000"], &[]).unwrap();
        assert!(
            values.remarks[0].starts_with("--snapshot-count has no effect: "),
            "{:?}",
            values.remarks
        );
    }

    #[test]
    fn everything_that_is_refused_is_named_at_once() {
        let args = [
            "--discovery=a",
            "--nonsense",
            "value",
            "--nonsense2",
            "--heartbeat-interval=soon",
            "--log-level=loud",
            "--metrics=all",
            "extra",
            "--discovery-user=root",
        ];
        let errors = parse(&args, &[("ETCD_ELECTION_TIMEOUT", "later")]).expect_err("refused");
        let text = errors.to_string();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 9, "{text}");
        for (line, part) in lines.iter().zip([
            "--nonsense ",
            "--nonsense2 ",
            "--heartbeat-interval",
            "--log-level: \"loud\" is not one of debug, info, warn, ",
            "--metrics",
            "\"extra\" is not a flag",
            "ETCD_ELECTION_TIMEOUT",
            "--discovery=a",
            "--discovery-user=root",
        ]) {
            assert!(line.contains(part), "{part} in {line}");
        }
    }

    fn parse_with_file(text: &str, args: &[&str], env: &[(&str, &str)]) -> Result<Values, FlagErrors> {
        let dir = quorate_testkit::TempDir::new();
        let path = dir.path().join("config.yml");
        std::fs::write(&path, text).expect("a file");
        let flag = format!("--config-file={}", path.display());
        parse(&[args, &[&flag]].concat(), env)
    }

    #[test]
    fn quorates_own_settings_apply_beside_a_file_that_does_not_set_them() {
        let env = [
            ("ETCD_BACKUP_KEY_FILE", "key"),
            ("ETCD_REFUSE_EMPTY_START", "true"),
            ("ETCD_AUDIT_LOG", "of the variable"),
            ("ETCD_AUTO_REJOIN", "true"),
        ];
        let args = ["--audit-log=of the flag", "--zookeeper-require-auth"];
        let values = parse_with_file("auto-rejoin: false", &args, &env).unwrap();
        assert_eq!(values.get("backup-key-file"), "key");
        assert_eq!(values.called("refuse-empty-start"), "ETCD_REFUSE_EMPTY_START");
        assert_eq!(values.get("audit-log"), "of the flag");
        assert!(values.is_true("zookeeper-require-auth") && !values.is_true("auto-rejoin"));
        assert!(values.remarks[0].starts_with("ignoring ETCD_AUTO_REJOIN because"));

        let wrong = parse_with_file("name: n1", &[], &[("ETCD_AUTO_REJOIN", "maybe")]);
        assert!(matches!(wrong.unwrap_err().0[..], [FlagError::BadValue { .. }]));
    }

    #[test]
    fn a_file_does_not_drop_a_tls_setting() {
        let env = [("ETCD_CLIENT_CERT_AUTH", "true"), ("ETCD_AUTO_TLS", "false")];
        let errors = parse_with_file("name: n1", &[], &env).unwrap_err().0;
        assert!(
            matches!(&errors[..], [FlagError::DroppedByFile { what, .. }] if what == env[0].0),
            "{errors:?}"
        );
        parse_with_file("client-transport-security: {client-cert-auth: true}", &[], &env).unwrap();
    }

    #[test]
    fn a_file_without_settings_is_refused() {
        for text in ["", "# nothing\n", "{}", "name:\ndata-dir: ''\n"] {
            let errors = parse_with_file(text, &[], &[]).unwrap_err().0;
            assert!(
                matches!(errors[..], [FlagError::EmptyFile(_)]),
                "{text}: {errors:?}"
            );
        }
    }

    #[test]
    fn a_configuration_file_replaces_etcds_flags_and_variables() {
        let path = std::env::temp_dir().join(format!("quorate-flags-{}.yml", std::process::id()));
        let file = path.to_str().expect("a path in text");
        std::fs::write(&path, "name: n1\nenable-pprof: true\n").expect("a file");
        let flag = format!("--config-file={file}");
        let both = [
            parse(
                &[&flag, "--name=n2", "--discovery=a"],
                &[("ETCD_DATA_DIR", "/d"), ("ETCD_PORT", "1")],
            ),
            parse(
                &["--name=n2"],
                &[("ETCD_CONFIG_FILE", file), ("ETCD_DATA_DIR", "/d")],
            ),
        ];
        for values in both {
            let values = values.expect("a valid file");
            assert_eq!(
                (values.get("name"), values.get("data-dir")),
                ("n1", "quorate.data")
            );
            let ignored = &values.remarks[0];
            assert!(
                ignored.contains("--name") && ignored.contains("ETCD_DATA_DIR"),
                "{ignored}"
            );
            assert!(values.remarks[1].starts_with("enable-pprof (in the configuration file) has no effect"));
        }
        std::fs::write(&path, "name: n1\nnonsense: 1\ndiscovery: a\n").expect("a file");
        let said = parse(&[&flag], &[]).expect_err("refused").to_string();
        assert!(
            said.contains(&format!("{file}:2: unknown key nonsense")),
            "{said}"
        );
        assert!(
            said.contains("discovery (in the configuration file)=a is not supported"),
            "{said}"
        );
        std::fs::write(&path, b"name: \xff\n").expect("a file");
        assert!(
            parse(&[&flag], &[])
                .expect_err("refused")
                .to_string()
                .contains("not valid UTF-8 or UTF-16")
        );
        std::fs::remove_file(&path).expect("it goes");
        assert!(
            parse(&[&flag], &[])
                .expect_err("refused")
                .to_string()
                .starts_with("cannot read")
        );
    }
}
