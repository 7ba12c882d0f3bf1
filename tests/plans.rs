//! The planner's decisions, without a server. `UPDATE_PLANS=1` rewrites the right side of `plans/table.txt`.

use kvorum::cluster::node::router::{Router, Target, equal_ranges};
use kvorum::command::{CommandSpec, Flags, Handler, find, table};
use kvorum::script::{Habit, Program};
use kvorum::server::dispatch::pending::PendingBatches;
use kvorum::server::dispatch::plan::{self, Footprint, Mode, PendingScript, Place, Plan, Reach, ScriptCall};
use kvorum::types::slot::slot_of;
use kvorum::types::{Db, ReadPolicy, ShardId};

const TABLE: &str = "tests/plans/table.txt";
const REQUEST_WIDTH: usize = 56;
const CELL_WIDTH: usize = 15;
const HEAVY_MAX: usize = 3;

fn routers() -> [Router; 3] {
    let target = |id| Target::replicated(ShardId(id), None, Vec::new(), Default::default());
    let router = |shards: u32| Router::new(1, (0..shards).map(target).collect(), equal_ranges(shards as usize));
    [Router::empty(), router(1), router(4)]
}

fn modes([none, one, four]: &[Router; 3]) -> [(&'static str, Mode<'_>); 6] {
    let sharded = Mode {
        router: four,
        is_cluster: true,
        is_redirected: false,
        splits_commands: false,
        is_ordered: true,
        has_several_engines: false,
    };
    [
        ("standalone", Mode { router: one, is_cluster: false, ..sharded }),
        ("one shard", Mode { router: one, ..sharded }),
        ("four shards", sharded),
        ("member port", Mode { is_redirected: true, ..sharded }),
        ("relaxed", Mode { splits_commands: true, is_ordered: false, ..sharded }),
        ("no cluster", Mode { router: none, ..sharded }),
    ]
}

/// A cell of the table: a mode, and the facts behind the `@` of a row.
struct Case<'a> {
    mode: Mode<'a>,
    facts: &'a str,
}

impl Case<'_> {
    fn footprint<'a>(&self, args: &'a [&'a [u8]], is_in_block: bool) -> Footprint<'a> {
        let spec = find(args[0]).expect("a command");
        let spec = if is_in_block { spec.in_transaction() } else { spec };
        Footprint {
            spec,
            args,
            reach: if spec.flags.has(Flags::SCRIPT) { self.reach(spec, args, is_in_block) } else { Reach::Declared },
            spans_engines: self.facts.contains("spanned"),
            drops_indexes: self.facts.contains("indexes") && spec.is_flush(),
            lacks_room_for_locks: self.facts.contains("full disk"),
        }
    }

    fn reach(&self, spec: &CommandSpec, args: &[&[u8]], is_in_block: bool) -> Reach {
        let text = match args[1] {
            b"keyless" => "return 1",
            b"declared" => "redis.call('incr', KEYS[1])",
            b"flagged" => "#!lua\nredis.call('incr', ARGV[1])",
            _ => "redis.call('incr', ARGV[1])",
        };
        let call = ScriptCall {
            program: &Program::script(text.as_bytes(), &|| false).expect("it compiles"),
            has_keys: args[2] != b"0",
            is_in_block,
            is_logged: spec.is_write(),
            may_drop_indexes: self.facts.contains("indexes"),
            may_search: args[1] == b"searching",
            names_are_plain: true,
        };
        plan::reach(&self.mode, &call, || match self.facts {
            "left before" => Habit::Leaves,
            "always stayed" => Habit::Stays,
            _ => Habit::New,
        })
    }

    fn policy(&self, spec: &CommandSpec) -> ReadPolicy {
        match self.facts {
            "stale" if !spec.is_write() => ReadPolicy::Stale,
            "read-index" if !spec.is_write() => ReadPolicy::ReadIndex,
            _ => ReadPolicy::Lease,
        }
    }

    fn command(&self, args: &[&[u8]]) -> String {
        let footprint = self.footprint(args, false);
        match plan::command(&self.mode, &footprint, self.policy(footprint.spec)) {
            Plan::Shard(routed) if footprint.reach == Reach::Declared => format!("shard {}", routed.position),
            Plan::Shard(routed) => format!("undoable {}", routed.position),
            Plan::Transaction => "transaction".into(),
            Plan::ReadTogether(_) => "read together".into(),
            Plan::Scatter(_) => "scatter".into(),
            Plan::Alone(place) => format!("alone {}", name(place)),
            Plan::AllKeys(isolation) => format!("all {isolation:?}"),
            Plan::Wait(_, place) => format!("wait {}", name(place)),
            Plan::Refuse(text) => code(text),
        }
    }

    fn block(&self, watched: &[&[u8]], commands: &[Vec<&[u8]>]) -> String {
        let queued = Vec::from_iter(commands.iter().map(|args| self.footprint(args, true)));
        let mut keyed = queued.iter().filter(|it| !matches!(it.spec.handler, Handler::Server(_)));
        if let Some(error) = keyed.find_map(|it| plan::refusal_in_block(&self.mode, it.spec, it.args)) {
            return code(&error.to_string());
        }
        let shard_of = |key| self.mode.router.target(self.mode.router.position_of_key(key)).id();
        let watched = Vec::from_iter(watched.iter().map(|key| (shard_of(key), slot_of(key))));
        let plan = match plan::block(&self.mode, &queued, &watched) {
            Ok(plan) => queued.iter().fold(plan, |plan, it| plan.with_script(it.reach)),
            Err(error) => return code(&error.to_string()),
        };
        match plan.place {
            Place::Shard(position) if plan.is_pipelined => format!("shard {position}"),
            Place::Driver if plan.is_pipelined => "transaction".into(),
            place => format!("alone {}{}", name(place), if plan.has_messages { " +" } else { "" }),
        }
    }

    fn pipeline(&self, commands: &[Vec<&[u8]>]) -> String {
        let (mut pending, keeps_order) = (PendingBatches::default(), self.mode.keeps_order());
        for args in commands {
            let footprint @ Footprint { spec, reach, .. } = self.footprint(args, false);
            let policy = self.policy(spec);
            let plan = plan::command(&self.mode, &footprint, policy);
            if !pending.is_empty() && !plan::may_join(&pending, &plan, (spec, args.len()), HEAVY_MAX, || keeps_order) {
                return "flush first".into();
            }
            match plan {
                Plan::Shard(routed) => {
                    pending.push(routed, spec, Db(0), args);
                    pending.demand(routed.position, policy);
                    if spec.flags.has(Flags::SCRIPT) {
                        let script = PendingScript {
                            reach,
                            is_read_only: !spec.is_write(),
                            is_replicated: self.mode.is_cluster,
                            may_run_on_disk: self.facts == "on disk",
                        };
                        pending.barrier.close_behind_script(Place::Shard(routed.position), script);
                    }
                }
                Plan::Scatter(split) => pending.push_split(&split, spec, Db(0)),
                _ => return self.command(args),
            }
        }
        format!("{:?}", plan::schedule(&pending, keeps_order)).to_lowercase()
    }
}

fn name(place: Place) -> String {
    if let Place::Shard(position) = place { position.to_string() } else { "driver".into() }
}

fn code(error: &str) -> String {
    error.split(' ').next().unwrap_or_default().into()
}

fn cell(request: &str, mode: Mode<'_>) -> String {
    let (commands, facts) = request.split_once(" @ ").unwrap_or((request, ""));
    let case = Case { mode: Mode { has_several_engines: facts.contains("engines"), ..mode }, facts };
    match &Vec::from_iter(commands.split("; ").map(|it| Vec::from_iter(it.split(' ').map(str::as_bytes))))[..] {
        [command] => case.command(command),
        [watch, _multi, queued @ ..] if watch[0] == b"WATCH" => case.block(&watch[1..], queued),
        [multi, queued @ ..] if multi[0] == b"MULTI" => case.block(&[], queued),
        pipeline => case.pipeline(pipeline),
    }
}

#[test]
fn each_request_has_the_plan_of_the_table() {
    let (routers, table) = (routers(), std::fs::read_to_string(TABLE).expect("the table exists"));
    let planned = Vec::from_iter(table.lines().map(|line| {
        if line.is_empty() || line.starts_with('#') {
            return line.to_owned();
        }
        let request = line.split('|').next().unwrap_or_default().trim();
        let cells = modes(&routers)
            .map(|(name, mode)| if request.starts_with('=') { name.into() } else { cell(request, mode) });
        let cells = cells.map(|cell| format!("{cell:CELL_WIDTH$}")).concat();
        format!("{request:REQUEST_WIDTH$} | {}", cells.trim_end())
    }));
    if std::env::var_os("UPDATE_PLANS").is_some() {
        return std::fs::write(TABLE, planned.join("\n") + "\n").expect("the table can be written");
    }
    table.lines().zip(&planned).for_each(|(expected, planned)| assert_eq!(expected, planned));
}

#[test]
fn the_shortcut_agrees_with_the_planner() {
    let (routers, mut shortcuts) = (routers(), 0);
    for (name, mode) in modes(&routers) {
        for spec in table::all().filter(|spec| !matches!(spec.handler, Handler::Server(_))) {
            let args = [spec.name, "a", "BY", "w*", "LIMIT", "0", "1"].map(str::as_bytes);
            let Some(routed) = plan::one_key(mode.router, spec, || slot_of(args[1])) else { continue };
            let plan = plan::command(&mode, &Case { mode, facts: "" }.footprint(&args, false), ReadPolicy::Lease);
            assert!(matches!(plan, Plan::Shard(planned) if planned == routed), "{} in mode {name}", spec.name);
            shortcuts += 1;
        }
    }
    assert!(shortcuts > 100 * modes(&routers).len());
}
