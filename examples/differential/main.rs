//! The differential test: the same random commands to a peer and to kvorum, replies compared byte by byte.
//!
//! `tests/differential/run` starts the servers and calls this. Commands are drawn from the grammars of
//! `tests/differential/commands.txt`, which must cover the peer's COMMAND DOCS, and sent in pipelined batches. They come in *rounds*:
//! each begins with an empty store and settings of its own, so a difference can be reproduced from its round alone; it is shrunk to
//! a minimal sequence and printed as a script for redis-cli. Differences that are meant are listed in `known.txt`.

mod compare;
mod connection;
mod coverage;
mod geo;
mod grammar;
mod known;
mod marks;
mod pattern;
mod reply;
mod shrink;
mod values;

use std::process::ExitCode;
use std::time::Instant;

use connection::Server;
use grammar::{Grammar, Peer};
use known::Known;
use kvorum::types::rng::Rng;

/// Commands of a round, unless the whole run has fewer.
const ROUND_COMMANDS: u64 = 5000;

struct Options {
    seed: u64,
    commands: u64,
    grammar: String,
    known: String,
    only: Option<String>,
    /// Go on after a difference, and shrink none.
    survey: bool,
    /// The peer first. A cluster has a port for each node, and the commands go to the first.
    servers: Vec<(String, Vec<u16>)>,
    /// A key of each shard.
    shard_keys: Vec<String>,
}

impl Options {
    fn parse() -> Self {
        let mut options = Self {
            seed: 0,
            commands: 100_000,
            grammar: "tests/differential/commands.txt".to_owned(),
            known: "tests/differential/known.txt".to_owned(),
            only: None,
            survey: false,
            servers: Vec::new(),
            shard_keys: vec!["end".to_owned()],
        };
        let mut args = std::env::args().skip(1);
        while let Some(name) = args.next() {
            if name == "--survey" {
                options.survey = true;
                continue;
            }
            let value = args.next().unwrap_or_else(|| panic!("{name} needs a value"));
            match name.as_str() {
                "--seed" => options.seed = value.parse().expect("--seed takes a number"),
                "--commands" => options.commands = value.parse().expect("--commands takes a number"),
                "--grammar" => options.grammar = value,
                "--known" => options.known = value,
                "--only" => options.only = Some(value.to_ascii_uppercase()),
                "--server" => {
                    let (name, ports) = value.split_once('=').expect("--server takes name=port,…");
                    let ports = ports.split(',').map(|port| port.parse().expect("a port is a number"));
                    options.servers.push((name.to_owned(), ports.collect()));
                }
                "--shard-keys" => options.shard_keys = value.split(',').map(str::to_owned).collect(),
                _ => panic!("there is no option {name}"),
            }
        }
        assert!(options.servers.len() >= 2, "name at least two servers, the peer first");
        options
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Names what the peer documents and the grammar or kvorum's own COMMAND DOCS lack; returns whether there is nothing.
fn is_covered(grammar: &Grammar, servers: &mut [Server]) -> bool {
    let [theirs, ours] = [0, 1].map(|index| coverage::documented(&servers[index].commands.call(&["COMMAND", "DOCS"])));
    assert!(theirs.contains_key("SET"), "the peer's COMMAND DOCS cannot be read");
    let mut is_covered = true;
    for (name, present) in [("the grammar", grammar.words()), ("kvorum's COMMAND DOCS", ours)] {
        let missing = coverage::missing(&theirs, &present, &grammar.skipped);
        if !missing.is_empty() {
            println!("MISSING in {name}: {}", missing.join(", "));
            is_covered = false;
        }
    }
    is_covered
}

fn main() -> ExitCode {
    let options = Options::parse();
    let peer_name = &options.servers[0].0;
    let peer = Peer::named(peer_name).expect("the first server is redis8 or valkey");
    let mut servers: Vec<Server> =
        options.servers.iter().map(|(name, ports)| Server::connect(name, ports, &options.shard_keys)).collect();
    let mut grammar = Grammar::parse(&read(&options.grammar), peer);
    let mut has_failed = !is_covered(&grammar, &mut servers);
    if options.shard_keys.len() > 1 {
        grammar.leave_out("SWAPDB");
    }
    options.only.iter().for_each(|prefixes| grammar.keep_only(prefixes));
    let mut known = Known::parse(&read(&options.known), peer);
    println!("{peer_name}: seed {}, {} commands of {} kinds", options.seed, options.commands, grammar.len());
    let (started, round_commands) = (Instant::now(), options.commands.min(ROUND_COMMANDS));
    let (mut done, mut errors, mut rounds, mut cut_short) = (0u64, 0u64, 0u64, 0u64);
    while done < options.commands {
        // Every round can be repeated alone: --seed takes this number too.
        let seed = options.seed + rounds;
        let round = grammar.round(&mut Rng::new(seed), round_commands as usize);
        match compare::compare(&mut servers, &round, &mut known) {
            Ok(compared) => {
                errors += compared.refused;
                done += compared.commands as u64;
                cut_short += u64::from(compared.commands < round.commands.len());
            }
            Err(difference) if options.survey => {
                println!("seed {seed}: {difference}");
                done += difference.index as u64 + 1;
                has_failed = true;
            }
            Err(difference) => {
                println!("\nDIFFERENCE in the round of seed {seed}, after {done} commands:\n{difference}");
                println!("\nshrinking …");
                let (minimal, difference) = shrink::shrink(&mut servers, round, &mut known, difference);
                println!("\n{difference}\n\nthe shortest sequence that shows it:\n\n{minimal}");
                println!("again: tests/differential/run --peer {peer_name} --seed {seed} --commands {round_commands}");
                return ExitCode::FAILURE;
            }
        }
        rounds += 1;
        if rounds.is_multiple_of(100) {
            let rate = done as f64 / started.elapsed().as_secs_f64();
            println!("{done} commands, {rate:.0} a second");
        }
    }
    if has_failed {
        return ExitCode::FAILURE;
    }
    let refused = errors as f64 * 100.0 / done as f64;
    println!(
        "differential: {done} commands in {rounds} rounds without a difference from {peer_name}, {refused:.0} % of them refused by \
         all; {cut_short} rounds ended early at a write that only one side refused; {}",
        known.summary()
    );
    ExitCode::SUCCESS
}
