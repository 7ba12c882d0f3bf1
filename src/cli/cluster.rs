//! `kvorum cluster …`: sends CLUSTER subcommands to one node, and shows the progress of the jobs that they start.

mod recover;

use std::io::{IsTerminal, Write};
use std::time::Duration;

use super::connection::{self, AdminError, Connection};
use super::credentials::Credentials;
use super::terminal::print_error;
use super::{EXIT_ERROR, EXIT_OK, EXIT_UNHEALTHY};
use crate::clock;
use crate::resp::client::Value;
use crate::types::NodeId;
use crate::types::text::lines;

/// Timeout for a query, and for BALANCE, ADOPT and ACCEPT-LOSS.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for creating a cluster or submitting a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The poll interval while waiting for jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Added to the poll interval for each node, because each poll queries all nodes.
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(3);
/// How often job progress or a watched status is redrawn. Also the poll interval of `recover`.
const REDRAW: Duration = Duration::from_secs(1);

/// The parsed arguments of `kvorum cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    pub(super) command: ClusterCommand,
    /// `HOST:PORT` of the node to contact.
    pub(super) node: String,
    pub(super) credentials: Credentials,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClusterCommand {
    Create { nodes: Vec<String>, shards: Option<u16>, replicas: u16 },
    Status { json: bool, watch: bool },
    Jobs { json: bool, watch: bool },
    Change(Change, Mode),
    Balance { is_dry_run: bool },
    Cancel(u64),
    Recover { addresses: Vec<String>, accepts_loss: bool, force: bool },
    Unset(String),
    Pause,
    Resume,
}

/// A subcommand that starts jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add(Vec<String>),
    Remove {
        nodes: Vec<String>,
        dead: bool,
        force: bool,
    },
    Replace {
        old: String,
        new: String,
    },
    Drain(String),
    /// `None` means that the cluster chooses the number of shards.
    Shards(Option<u16>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    DryRun,
    NoWait,
    Wait,
}

impl ClusterOptions {
    /// Runs the subcommand. Returns the text to print, and the exit code.
    ///
    /// # Errors
    /// If a node is unreachable or rejects the request.
    pub fn execute(&self) -> Result<(String, u8), AdminError> {
        let order = |args: &[&str], done: &str| self.call(args, CHANGE_TIMEOUT).map(|_| (format!("{done}\n"), EXIT_OK));
        match &self.command {
            ClusterCommand::Create { nodes, shards, replicas } => {
                Ok((create(nodes, *shards, *replicas, &self.credentials)?, EXIT_OK))
            }
            ClusterCommand::Status { json, watch: true } => self.watch("STATUS", *json),
            ClusterCommand::Jobs { json, watch: true } => self.watch("JOBS", *json),
            ClusterCommand::Status { json, .. } => {
                let text = self.show("STATUS", *json)?;
                let is_healthy =
                    if *json { self.parse(&text)?["healthy"] == true } else { text.starts_with("healthy") };
                Ok((text, if is_healthy { EXIT_OK } else { EXIT_UNHEALTHY }))
            }
            ClusterCommand::Jobs { json, .. } => Ok((self.show("JOBS", *json)?, EXIT_OK)),
            ClusterCommand::Change(change, mode) => self.change(change, *mode),
            ClusterCommand::Balance { is_dry_run } => {
                let args: &[&str] = if *is_dry_run { &["BALANCE", "DRY-RUN"] } else { &["BALANCE"] };
                Ok((self.call(args, ANSWER_TIMEOUT)?.text(), EXIT_OK))
            }
            ClusterCommand::Cancel(job) => order(&["CANCEL", &job.to_string()], &format!("job {job} cancelled")),
            ClusterCommand::Recover { addresses, accepts_loss, force } => {
                self.recover(addresses, *accepts_loss, *force)
            }
            ClusterCommand::Unset(name) => order(&["UNSET", name], &format!("each node uses its own {name}")),
            ClusterCommand::Pause => {
                order(&["PAUSE"], "paused: moves in progress will finish, and no new ones will start")
            }
            ClusterCommand::Resume => order(&["RESUME"], "resumed"),
        }
    }

    fn call(&self, args: &[&str], timeout: Duration) -> Result<Value, AdminError> {
        Connection::open(&self.node, &self.credentials, timeout)?.call(&[&["CLUSTER"], args].concat())
    }

    fn show(&self, subcommand: &str, json: bool) -> Result<String, AdminError> {
        let args: &[&str] = if json { &[subcommand, "JSON"] } else { &[subcommand] };
        Ok(self.call(args, ANSWER_TIMEOUT)?.text())
    }

    fn parse(&self, json: &str) -> Result<serde_json::Value, AdminError> {
        serde_json::from_str(json)
            .map_err(|error| AdminError::Strange { address: self.node.clone(), message: error.to_string() })
    }

    /// Refreshes the output until stdout is closed. After the first output, errors are displayed but not fatal, because
    /// the node may be rebooting.
    fn watch(&self, subcommand: &str, json: bool) -> Result<(String, u8), AdminError> {
        let mut out = std::io::stdout();
        let (before, after) = match (json, out.is_terminal()) {
            (true, _) => ("", ""),
            (false, true) => ("\x1b[H\x1b[2J", ""),
            (false, false) => ("", "\n"),
        };
        let mut text = self.show(subcommand, json)?;
        while write!(out, "{before}{}{after}", lines(&text)).is_ok() {
            std::thread::sleep(REDRAW);
            text = match self.show(subcommand, json) {
                Ok(text) => text,
                Err(error) if json => format!("{}\n", serde_json::json!({ "error": error.to_string() })),
                Err(error) => format!("{error}\n"),
            };
        }
        Ok((String::new(), EXIT_OK))
    }

    fn change(&self, change: &Change, mode: Mode) -> Result<(String, u8), AdminError> {
        let count;
        let (subcommand, members, newcomers) = match change {
            Change::Shards(shards) => {
                count = [shard_count(*shards)];
                ("RESHARD", &count[..], &[][..])
            }
            Change::Add(addresses) => ("ADD-NODE", &[][..], &addresses[..]),
            Change::Remove { nodes, .. } => ("REMOVE-NODE", &nodes[..], &[][..]),
            Change::Replace { old, new } => ("REPLACE-NODE", std::slice::from_ref(old), std::slice::from_ref(new)),
            Change::Drain(node) => ("DRAIN", std::slice::from_ref(node), &[][..]),
        };
        let newcomers = describe_all(newcomers, &self.credentials)?;
        refuse_standalone(&newcomers)?;
        let mut args = vec![subcommand];
        if mode == Mode::DryRun {
            args.push("DRY-RUN");
            args.extend(newcomers.iter().flat_map(|node| ["ZONE", &node.zone]));
        }
        if let Change::Remove { dead, force, .. } = change {
            args.extend(dead.then_some("DEAD").into_iter().chain(force.then_some("FORCE")));
        }
        args.extend(members.iter().chain(newcomers.iter().flat_map(|node| &node.record)).map(String::as_str));
        let jobs: Vec<u64> = match self.call(&args, CHANGE_TIMEOUT)? {
            Value::Array(jobs) => jobs.iter().filter_map(|job| job.text().parse().ok()).collect(),
            plan => return Ok((plan.text(), EXIT_OK)),
        };
        if jobs.is_empty() {
            return Ok((format!("already a member: {} now connects to it at this address\n", self.node), EXIT_OK));
        }
        let followed = self.follow(&jobs, mode);
        let (mut text, code) =
            followed.inspect_err(|_| print_error("the job continues in the cluster; see 'kvorum cluster jobs'\n"))?;
        if mode == Mode::Wait {
            text.extend(self.show("STATUS", false)?.split_inclusive('\n').take(1));
        }
        Ok((text, code))
    }

    /// Returns the jobs' status lines and the exit code. Unless `mode` is `NoWait`, waits until none is running.
    fn follow(&self, numbers: &[u64], mode: Mode) -> Result<(String, u8), AdminError> {
        let mut member: Option<String> = None;
        let (mut shown, mut next_at) = (String::new(), clock::instant());
        loop {
            let answer = self.parse(&self.show("STATUS", true)?)?;
            let Some(all) = answer["jobs"].as_array() else {
                // The contacted node has left the cluster. Continue with another member.
                let Some(node) = member else {
                    return Ok((String::new(), if answer["removed"] == true { EXIT_OK } else { EXIT_ERROR }));
                };
                return Self { node, ..self.clone() }.follow(numbers, mode);
            };
            let mut nodes = answer["nodes"].as_array().into_iter().flatten();
            let staying = nodes.find(|node| node["up"] == true && node["state"] != "leaving");
            let field = if self.credentials.uses_tls { "tls_address" } else { "plain_address" };
            member = staying.and_then(|node| node[field].as_str().or(node["address"].as_str())).map(str::to_owned);
            let own: Vec<_> = all.iter().filter(|job| numbers.iter().any(|number| job["job"] == *number)).collect();
            let text: String =
                own.iter().filter_map(|job| job["text"].as_str()).flat_map(|line| [line, "\n"]).collect();
            let any_is = |state: &str| own.iter().any(|job| job["state"] == state);
            // The newest job is never dropped from the list, so a node that lacks it has stale metadata.
            let is_current = all.last().and_then(|job| job["job"].as_u64()).as_ref() >= numbers.iter().max();
            if mode == Mode::NoWait || (is_current && !any_is("running")) {
                let must_stay = |node| answer["must_stay"].as_array().is_some_and(|nodes| nodes.contains(node));
                // Fail, so that `drain && reboot` spares a node that is still needed, e.g. for a shard's majority.
                if own.iter().any(|job| job["state"] == "drained" && must_stay(&job["node"])) {
                    return Ok((text, EXIT_UNHEALTHY));
                }
                return Ok((text, if any_is("cancelled") { EXIT_ERROR } else { EXIT_OK }));
            }
            if text != shown && clock::instant() >= next_at {
                print_error(&text);
                (shown, next_at) = (text, clock::instant() + REDRAW);
            }
            std::thread::sleep(
                POLL_INTERVAL + POLL_INTERVAL_PER_NODE * answer["nodes"].as_array().map_or(0, |all| all.len() as u32),
            );
        }
    }
}

fn shard_count(shards: Option<u16>) -> String {
    shards.map_or_else(|| "AUTO".to_owned(), |count| count.to_string())
}

/// A node's reply to CLUSTER DESCRIBE.
struct Described<'a> {
    address: &'a str,
    /// Name, host, port and bus port.
    record: [String; 4],
    /// The ID of its cluster, if it is in one.
    cluster: Option<String>,
    zone: String,
}

impl Described<'_> {
    /// Returns whether the node is a standalone server, or was converted from one.
    fn began_standalone(&self) -> bool {
        NodeId::STANDALONE.is_named(&self.record[0])
    }
}

/// Rejects standalone servers as new nodes, because the data of two servers cannot be merged.
fn refuse_standalone(newcomers: &[Described<'_>]) -> Result<(), AdminError> {
    let Some(node) = newcomers.iter().find(|node| node.began_standalone() && node.cluster.is_none()) else {
        return Ok(());
    };
    let message = "it is a standalone server, which can only be the first node of a new cluster: list it first in 'kvorum \
                   cluster create', or start it with 'cluster-enabled yes' and an empty data directory";
    Err(AdminError::Refused { address: node.address.to_owned(), message: message.to_owned() })
}

/// Converts the first node, a standalone server, to a cluster, and adds the other nodes. Both steps are safe to repeat.
fn convert(nodes: &[Described<'_>], replicas: u16, credentials: &Credentials) -> Result<String, AdminError> {
    let (first, others) = (&nodes[0], &nodes[1..]);
    if let Some(other) = others.iter().find(|other| other.cluster.is_some() && other.cluster != first.cluster) {
        let message = "it belongs to another cluster".to_owned();
        return Err(AdminError::Refused { address: other.address.to_owned(), message });
    }
    let command = ClusterCommand::Status { json: false, watch: false };
    let options = ClusterOptions { command, node: first.address.to_owned(), credentials: credentials.clone() };
    let replicas = replicas.to_string();
    let args: Vec<&str> = ["CONVERT", &replicas].into_iter().chain(first.record.iter().map(String::as_str)).collect();
    options.call(&args, CHANGE_TIMEOUT)?;
    print_error(format_args!(
        "{} is the first node of the cluster; it keeps its data and its number of shards\n",
        first.address
    ));
    if !others.is_empty() {
        let addresses = others.iter().map(|other| other.address.to_owned()).collect();
        let (text, code) = options.change(&Change::Add(addresses), Mode::Wait)?;
        if code != EXIT_OK {
            return Err(AdminError::Refused { address: options.node, message: text });
        }
    }
    options.show("STATUS", false)
}

fn describe_all<'a>(addresses: &'a [String], credentials: &Credentials) -> Result<Vec<Described<'a>>, AdminError> {
    let describe = |address: &'a String| {
        let mut connection = Connection::open(address, credentials, ANSWER_TIMEOUT)?;
        let Value::Array(fields) = connection.call(&["CLUSTER", "DESCRIBE"])? else {
            return Err(connection.strange("the reply to CLUSTER DESCRIBE is not a map"));
        };
        let field = |name: &str| {
            let pairs = fields.chunks_exact(2);
            pairs.filter(|pair| pair[0].text() == name).map(|pair| pair[1].text()).next().unwrap_or_default()
        };
        let (host, port) = connection::split(address)?;
        Ok(Described {
            address,
            record: [field("id"), host.to_owned(), port.to_string(), field("bus-port")],
            cluster: Some(field("cluster")).filter(|cluster| cluster.bytes().any(|digit| digit != b'0')),
            zone: field("zone"),
        })
    };
    addresses.iter().map(describe).collect()
}

fn create(
    nodes: &[String],
    shards: Option<u16>,
    replicas: u16,
    credentials: &Credentials,
) -> Result<String, AdminError> {
    let described = describe_all(nodes, credentials)?;
    // The nodes that are already in a cluster must all be in the same one.
    let mut members = described.iter().filter_map(|node| Some((node.address, node.cluster.as_ref()?)));
    let first = members.next();
    if let Some((first_address, first_cluster)) = first
        && let Some((address, cluster)) = members.find(|(_, cluster)| *cluster != first_cluster)
    {
        return Err(AdminError::Refused {
            address: address.to_owned(),
            message: format!("it belongs to cluster {cluster}, but {first_address} belongs to cluster {first_cluster}"),
        });
    }
    refuse_standalone(&described[1..])?;
    if described[0].began_standalone() {
        if shards.is_some() {
            let message = "a standalone server keeps its shards: omit --shards; 'kvorum cluster shards' changes their \
                           number afterwards";
            return Err(AdminError::Refused { address: nodes[0].clone(), message: message.to_owned() });
        }
        return convert(&described, replicas, credentials);
    }
    // If an interrupted attempt has made some node a member, send CREATE there, so that no second cluster is created.
    let maker = first.map_or(described[0].address, |(address, _)| address);
    let (shards, replicas) = (shard_count(shards), replicas.to_string());
    let mut args = vec!["CLUSTER", "CREATE", &shards, &replicas];
    args.extend(described.iter().flat_map(|node| &node.record).map(String::as_str));
    let mut connection = Connection::open(maker, credentials, CHANGE_TIMEOUT)?;
    connection.call(&args)?;
    let status = connection.call(&["CLUSTER", "STATUS"])?.text();
    let mut tls = String::from(if credentials.uses_tls { " --tls" } else { "" });
    tls.extend(credentials.authority.as_ref().map(|_| " --cacert FILE"));
    tls.extend(credentials.identity.as_ref().map(|_| " --cert FILE --key FILE"));
    Ok(format!("{status}\nconnect with: redis-cli{tls} -p {}\n", connection::split(&nodes[0])?.1))
}
