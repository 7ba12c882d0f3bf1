//! Configuration files in Redis's format.

use std::fs;
use std::path::Path;

use kvorum::cli::arguments::Invocation;
use kvorum::settings::{LoadError, SETTINGS, Setting, Settings};

use super::{ConfigFile, set};

/// A directory with files, of which `redis.conf` is the main one. `DIR` in a text stands for the directory.
struct Files(tempfile::TempDir);

impl Files {
    fn new(text: &str) -> Self {
        let files = Self(tempfile::tempdir().expect("a temporary directory"));
        files.write("redis.conf", text);
        files
    }

    fn name(&self) -> &str {
        self.0.path().to_str().expect("UTF-8")
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("create");
        fs::write(path, text.replace("DIR", self.name())).expect("write");
    }

    fn text(&self) -> String {
        fs::read_to_string(self.0.path().join("redis.conf")).expect("read").replace(self.name(), "DIR")
    }

    fn load_with(&self, flags: &[&str]) -> Result<Settings, LoadError> {
        from_arguments(&[&[format!("{}/redis.conf", self.name()).as_str()], flags].concat())
    }

    fn load(&self) -> Settings {
        self.load_with(&[]).unwrap_or_else(|error| panic!("{error}"))
    }

    fn error(&self) -> String {
        let error = self.load_with(&[]).expect_err("must be refused");
        format!("{:#}", anyhow::Error::from(error)).replace(&format!("{}/", self.name()), "")
    }
}

fn from_arguments(arguments: &[&str]) -> Result<Settings, LoadError> {
    Invocation::parse([&["kvorum", "server"], arguments].concat()).expect("valid arguments").settings()
}

#[test]
fn the_format_decides_the_defaults() {
    let shown = |settings: &Settings| [Setting::Appendonly, Setting::Save, Setting::Bind].map(|it| settings.get(it));
    for text in ["", "timeout 1", "\u{feff}# a = 1\r\nrequirepass =a\r\n"] {
        let settings = Files::new(text).load();
        assert_eq!(shown(&settings), ["no", "3600 1 300 100 60 10000", "* -::*"], "{text}");
        assert_eq!(settings.dir(), std::env::current_dir().expect("a directory"));
        assert!(settings.is_durable() && settings.bool(Setting::ProtectedMode));
    }
    for settings in [Files::new("timeout = 1").load(), ConfigFile::new("").load()] {
        assert_eq!(shown(&settings), shown(&Settings::default()));
    }
    assert!(!Files::new("save \"\"").load().is_durable());
    assert!(Files::new("cluster-enabled yes\nappendonly no").load().is_durable());
    let image = Files::new("timeout 1").load_with(&["--defaults", "configs/container.toml"]).expect("valid");
    assert_eq!(image.dir(), Path::new("/data"));
}

#[test]
fn lines_and_flags_add_up_as_in_redis() {
    for (text, flags, setting, expected) in [
        ("save 900 1\nSAVE 60 5", "--save 1 1", Setting::Save, "900 1 60 5 1 1"),
        ("save 900 1\nsave ''\nsave 60 5", "--hz 1", Setting::Save, "60 5"),
        ("save 900 1", "--save --hz 1", Setting::Save, ""),
        ("save = '900 1'", "--save 1 1 --save 2 2", Setting::Save, "1 1 2 2"),
        ("bind a b\nbind c", "--bind d --BIND 127.0.0.1 -::1", Setting::Bind, "127.0.0.1 -::1"),
        ("dir /a/\ndir ./b", "--dir c", Setting::Dir, "/a/b/c"),
        ("slaveof a 1", "--replicaof no one", Setting::Replicaof, ""),
        ("primaryauth a", "--masterauth -", Setting::Masterauth, "-"),
        ("user a on", "--user b -config -@all --hz 1", Setting::Users, "user a on\nuser b -config -@all"),
        ("ts-num-threads 3", "--loadmodule /lib/redistimeseries.so", Setting::Hz, "10"),
    ] {
        let settings = Files::new(text).load_with(&flags.split(' ').collect::<Vec<_>>()).expect(text);
        assert_eq!(settings.get(setting), expected, "{text}");
    }
    let settings = from_arguments(&["--maxmemory 100mb", "--requirepass 'a=b c'"]).expect("valid");
    assert_eq!([Setting::Maxmemory, Setting::Requirepass].map(|it| settings.get(it)), ["104857600", "a=b c"]);
}

#[test]
fn repeated_lists_add_up_without_a_redis_file() {
    let settings = from_arguments(&["--bind", "127.0.0.1", "--hz", "1", "--bind", "127.0.0.2", "::1"]).expect("valid");
    assert_eq!(settings.get(Setting::Bind), "127.0.0.1 127.0.0.2 ::1");
}

#[test]
fn comments_after_the_config_flag_are_toml_under_any_name() {
    let files = Files::new("# nothing\n");
    let settings = from_arguments(&["--config", &format!("{}/redis.conf", files.name())]).expect("valid");
    assert_eq!(settings.dir(), Settings::default().dir());
    assert!(files.load().is_redis_format());
}

#[test]
fn the_event_flags_of_redis_8_are_kept() {
    let settings = Files::new("notify-keyspace-events KEAocaSTIV").load();
    assert_eq!(settings.get(Setting::NotifyKeyspaceEvents), "AocKESTIV");
    assert!(settings.ignored_at_start().is_empty());
}

#[test]
fn refusals_name_the_line_and_the_alternative() {
    for (line, expected) in [
        ("requirepass \"s3cret", "unbalanced quotes"),
        ("requirepass \"s3cret\\xff\"", "not valid UTF-8"),
        ("requirepass=s3cret", "a space separates"),
        ("port 1 # comment", "a line of its own"),
        ("port\0 1", "NUL byte"),
        ("maxclient 1", "did you mean 'maxclients'"),
        ("search-workers 1", "unknown setting"),
        ("replicaof 192.0.2.1 6379", "kvorum cluster create"),
        ("loadmodule /lib/auth.so", "cannot load modules"),
        ("sentinel monitor main 192.0.2.1 6379 2", "answer Sentinel clients"),
        ("cluster-enabled yes\nsave \"\"", "needs 'appendonly yes'"),
        ("user a \"on\\nuser b on\"", "white space"),
        ("user a on\naclfile users.acl", "move the users"),
        ("include DIR/missing.conf", "cannot include missing.conf: No such file"),
        ("include DIR/*.conf", "cycle"),
        ("include /dev/zero", "limit of 16384 KiB"),
    ] {
        let error = Files::new(&format!("timeout 1\n{line}\n")).error();
        assert!(error.starts_with("redis.conf:2: ") && error.contains(expected), "{line}: {error}");
        assert!(!error.contains("s3cret"), "{error}");
    }
}

#[test]
fn includes_are_sorted_and_follow_dir() {
    let files = Files::new("dir DIR\ninclude none/*.conf\ninclude */[!x]*.conf\n");
    for (name, seconds) in [("b/1.conf", 3), ("a/2.conf", 2), ("a/1.conf", 1), ("b/x.conf", 8), ("b/.h.conf", 9)] {
        files.write(name, &format!("save {seconds} 1"));
    }
    assert_eq!(files.load().get(Setting::Save), "1 1 2 1 3 1");
}

#[test]
fn includes_have_limits() {
    let chain = |levels: usize, copies: usize| {
        let files = Files::new("include DIR/1");
        (1..levels).for_each(|at| files.write(&at.to_string(), &format!("include DIR/{}\n", at + 1).repeat(copies)));
        files.write(&levels.to_string(), "timeout 5");
        files
    };
    assert_eq!(chain(16, 1).load().int(Setting::Timeout), 5);
    assert!(chain(17, 1).error().contains("limit of 16 levels"));
    assert!(chain(16, 10).error().contains("limit of 4096 included files"));
    let files = Files::new(&"include DIR/large\n".repeat(17));
    files.write("large", &"#".repeat(1 << 20));
    assert!(files.error().contains("together are larger"));
}

#[test]
fn rewrite_changes_only_what_differs() {
    let head = "# top\r\nMaxClients 50\r\n";
    let files = Files::new(&format!("{head}save 9 1\r\n# why\r\nsave 6 5\r\ntimeout 1\r\ninclude DIR/more\r\ndir DIR"));
    files.write("more", "timeout 2\nhz 20\n");
    let settings = files.load();
    let before = files.text();
    settings.rewrite_config_file().expect("nothing to change");
    assert_eq!(files.text(), before);
    set(&settings, &[("save", "1 1 2 2"), ("timeout", "0"), ("requirepass", "a \"é\"\n")]).expect("valid");
    let tail = "# Generated by CONFIG REWRITE\r\ntimeout 0\r\nrequirepass \"a \\\"\\xc3\\xa9\\\"\\n\"\r\n";
    for _ in 0..2 {
        settings.rewrite_config_file().expect("rewrite");
        assert_eq!(files.text(), format!("{head}# why\r\nsave 1 1 2 2\r\ninclude DIR/more\r\ndir DIR\r\n{tail}"));
    }
    files.write("redis.conf", "port \"");
    assert!(settings.rewrite_config_file().expect_err("broken").to_string().contains("redis.conf:1: unbalanced"));
}

#[test]
fn rewrite_saves_the_flags() {
    let files = Files::new("dir /a\nreplicaof a 1\nappendonly yes\n");
    let flags = ["--dir b", "--replicaof no one", "--appendonly no", "--save", "--maxmemory-clients 5%", "--user a on"];
    let settings = files.load_with(&flags).expect("valid");
    settings.rewrite_config_file().expect("rewrite");
    let again = files.load();
    SETTINGS.iter().for_each(|spec| assert_eq!(again.get(spec.setting), settings.get(spec.setting), "{}", spec.name));
}

#[test]
fn toml_changes_no_value() {
    for value in ["1.10", "0x10", "1_000", "+1", "true", "1e3"] {
        let settings = ConfigFile::new(&format!("requirepass = {value}\nmasteruser = {value} # a\n")).load();
        assert_eq!([Setting::Requirepass, Setting::Masteruser].map(|it| settings.get(it)), [value, value]);
    }
    assert!(ConfigFile::error("maxmemory = 9007199254740993.0").contains("not exact"));
    let settings = ConfigFile::new("requirepass = 1234 # a\nunixsocketperm = 0o770\nmaxmemory = 1_000\n").load();
    assert_eq!([Setting::Requirepass, Setting::Maxmemory].map(|it| settings.get(it)), ["1234", "1000"]);
    assert_eq!(settings.unix_socket_mode(), Some(0o770));
}
