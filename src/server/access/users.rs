//! Applies user changes, authenticates sessions, and closes the connections that a change leaves without permission.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::error::UsersError;
use crate::acl::{AclError, Channels, DEFAULT_USER, User, Users};
use crate::cluster::shared::users::SharedUsers;
use crate::command::find;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::pubsub::Subscription::{Channel, Pattern, ShardChannel};
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::connection::session::Session;
use crate::settings::{Setting, Settings};
use crate::types::Db;

/// Returns the channels that a new user may use.
pub(in crate::server) fn default_channels(settings: &Settings) -> Channels {
    if settings.word(Setting::AclPubsubDefault) == "allchannels" { Channels::All } else { Channels::None }
}

/// Returns the path of the ACL file, if there is one. A relative path starts in the data directory.
pub(in crate::server) fn acl_file(settings: &Settings) -> Option<PathBuf> {
    let name = settings.string(Setting::Aclfile);
    (!name.is_empty()).then(|| settings.dir().join(&*name))
}

/// Reads the users that the settings `requirepass`, `users` and `aclfile` define.
pub(in crate::server) fn read_configured(settings: &Settings) -> Result<Users, UsersError> {
    let lines = settings.string(Setting::Users);
    let (origin, text) = match acl_file(settings) {
        None => ("setting users".to_owned(), Ok(lines.as_bytes().to_vec())),
        Some(path) if lines.is_empty() => (format!("ACL file {}", path.display()), std::fs::read(path)),
        Some(_) => return Err(UsersError::TwoSources),
    };
    let text = text.map_err(|cause| UsersError::Unreadable { origin: origin.clone(), cause })?;
    Users::parse(&text, default_channels(settings), &settings.string(Setting::Requirepass)).map_err(|error| {
        match &error {
            AclError::Line { number, why } => settings
                .user_place(*number)
                .map(|place| UsersError::InvalidLine { place: place.to_string(), cause: why.to_string() }),
            _ => None,
        }
        .unwrap_or(UsersError::Invalid { origin, cause: error })
    })
}

/// Replaces the line of each unchanged user by its original text in the configuration, so that CONFIG REWRITE leaves
/// that line alone.
fn as_declared(settings: &Settings, users: &str) -> String {
    let declared = settings.string(Setting::Users);
    let by_canonical = |line| {
        let name = str::split_ascii_whitespace(line).nth(1)?;
        let users = Users::parse(line.as_bytes(), default_channels(settings), "").ok()?;
        Some((users.get(name.as_bytes())?.line(), line))
    };
    let declared: BTreeMap<Vec<u8>, &str> = declared.lines().filter_map(by_canonical).into_map();
    users.lines().map(|line| declared.get(line.as_bytes()).copied().unwrap_or(line)).collect::<Vec<_>>().join("\n")
}

impl Server {
    /// Installs the initial users. Called before any client is served.
    pub(in crate::server) fn start_users(self: &Arc<Self>, configured: Users) -> Result<(), UsersError> {
        self.set_users(configured, false);
        self.share_users()?;
        let (password, users) = (self.settings.string(Setting::Requirepass), self.acl.users());
        let default = users.default_user();
        if !password.is_empty() && (default.is_nopass() || !default.has_password(password.as_bytes())) {
            tracing::warn!("requirepass has no effect: the ACL rules for the default user override it");
        }
        Ok(())
    }

    /// On a cluster node, starts applying the cluster's user list.
    pub(in crate::server) fn share_users(self: &Arc<Self>) -> Result<(), UsersError> {
        if let Some(node) = self.cluster.as_ref() {
            let server = Arc::downgrade(self);
            let obey = move |users, is_catching_up| {
                if let Some(server) = server.upgrade().filter(|server| server.settings.bool(Setting::ObeyClusterUsers))
                {
                    server.set_users(users, is_catching_up);
                    tracing::info!("applied the cluster's ACL users");
                }
            };
            let _ = self.acl.shared.set(SharedUsers::start(node, Box::new(obey))?);
        }
        Ok(())
    }

    /// Installs new users, and closes the connections that lose access. As in Redis, a client stays authenticated when
    /// its password is removed, unless this node is catching up with the cluster's users: the cluster may have removed
    /// the password before the client sent it.
    fn set_users(&self, users: Users, is_catching_up: bool) {
        let mut in_force = self.acl.users.write();
        let before = std::mem::replace(&mut *in_force, Arc::new(users));
        let default = in_force.default_user();
        self.limits.password_required.store(!(default.is_enabled() && default.is_nopass()), Relaxed);
        self.acl.generation.fetch_add(1, Relaxed);
        for client in self.clients.all() {
            let mut login = client.login.lock();
            let stays = before.get(&login.user).zip(in_force.get(&login.user)).is_some_and(|(before, user)| {
                if is_catching_up && !user.admits_all_of(before) && client.authenticated.load(Relaxed) {
                    // A new client of the default user stays connected: it may be about to send the right password.
                    client.authenticated.store(false, Relaxed);
                    return client.commands.load(Relaxed) == 0 && login.user == DEFAULT_USER;
                }
                user.permissions().rules() == before.permissions().rules() || may_stay_connected(&client, user)
            });
            login.is_revoked |= !stays || (!self.admits(&client) && is_receiving(&client));
            if login.is_revoked && !login.is_changing_users {
                client.kill();
                self.clients.remove(client.id);
            }
        }
    }

    /// Kills a client that has just started to block or listen, if it may no longer do so. Its command was authorized
    /// at `generation`, and a change of users or a restore since then may have checked the client too early.
    pub(in crate::server) fn recheck_permissions(&self, client: &Client, generation: u64) {
        let users = self.acl.users.read();
        let is_closed = || client.waits.load(Relaxed) && self.restore_record().is_some();
        if self.acl.generation.load(Relaxed) != generation
            && (is_closed()
                || !users.get(&client.login.lock().user).is_some_and(|user| may_stay_connected(client, user)))
        {
            client.kill();
        }
    }

    /// Changes users on a client's behalf, on all nodes of a cluster. `edit` may be called several times.
    ///
    /// The client's `command` and subcommand are authorized again, because a partitioned node may have allowed them
    /// under stale rules.
    pub(in crate::server) async fn change_users<T>(
        &self,
        client: &Client,
        command: [&str; 2],
        edit: impl Fn(&mut Users) -> Result<T, UsersError>,
    ) -> Result<T, UsersError> {
        let _turn = self.acl.changing.lock().await;
        let result = self.edit_users(client, command, edit).await;
        client.end_changing_users();
        result
    }

    /// Like `change_users`, for a caller that holds `acl.changing` and calls [`Client::end_changing_users`] afterwards.
    pub(in crate::server) async fn edit_users<T>(
        &self,
        client: &Client,
        command: [&str; 2],
        edit: impl Fn(&mut Users) -> Result<T, UsersError>,
    ) -> Result<T, UsersError> {
        client.login.lock().is_changing_users = true;
        let edit = |users: &mut Users| {
            let in_force = self.acl.users();
            let user = Some(client.login.lock()).filter(|it| !it.is_revoked).and_then(|it| in_force.get(&it.user));
            if user.is_some_and(|user| may_run(client, user, &command.map(str::as_bytes))) {
                edit(users)
            } else {
                Err(UsersError::NotPermitted)
            }
        };
        let mut users = Users::clone(&self.acl.users());
        match self.acl.shared.get().filter(|shared| shared.is_member()) {
            Some(shared) => shared.change(&users, edit).await?,
            None => edit(&mut users).inspect(|_| self.set_users(users, false)),
        }
    }

    /// Makes `requirepass` the password of the default user.
    pub(in crate::server) async fn apply_requirepass(&self, client: &Client) -> Result<(), UsersError> {
        let edit = |users: &mut Users| {
            users.set_default_password(&self.settings.string(Setting::Requirepass));
            Ok(())
        };
        if self.acl.shared.get().is_some_and(|shared| shared.is_confirmed())
            && self.cluster.as_ref().and_then(|node| node.state()).is_some_and(|state| state.level < Level::PROGRAMS)
        {
            // Below this feature level, each node has its own password.
            let _turn = self.acl.changing.lock().await;
            let mut users = Users::clone(&self.acl.users());
            return edit(&mut users).map(|()| self.set_users(users, false));
        }
        self.change_users(client, ["CONFIG", "SET"], edit).await
    }

    /// Stores the active users in the setting `users`, for CONFIG REWRITE, unless they come from an ACL file.
    pub(in crate::server) fn store_users_in_settings(&self) -> Result<(), UsersError> {
        let (settings, text) = (&*self.settings, self.acl.users().text());
        if acl_file(settings).is_none() && !read_configured(settings).is_ok_and(|users| users.text() == text) {
            let text = String::from_utf8(text).map_err(|_| UsersError::NotUtf8)?;
            settings.set_users(if settings.is_redis_format() { as_declared(settings, &text) } else { text });
        }
        Ok(())
    }

    /// Authenticates a session that has proved its identity another way, such as by a certificate. Returns false, and
    /// changes nothing, if the user is unknown or disabled.
    pub fn authenticate_as(&self, session: &mut Session, name: &[u8]) -> bool {
        self.authenticate_if(session, name, |_| true)
    }

    /// Authenticates a session as an enabled user for which `test` returns true.
    pub(in crate::server) fn authenticate_if(
        &self,
        session: &mut Session,
        name: &[u8],
        test: impl FnOnce(&User) -> bool,
    ) -> bool {
        // Hold the lock, so that a concurrent change of users sees either the old login or the new one.
        let users = self.acl.users.read();
        let Some(user) = users.get(name).filter(|user| user.is_enabled() && test(user)) else { return false };
        session.set_user(Arc::clone(user));
        session.set_authenticated(true);
        // Close the connection if the new user may not continue its subscriptions or other streams. The client would
        // otherwise keep receiving data under its previous user's permissions, even after that user is deleted.
        if !may_stay_connected(&session.client, user) {
            session.closing = true;
        }
        true
    }
}

fn may_run(client: &Client, user: &User, args: &[&[u8]]) -> bool {
    find(args[0]).is_some_and(|spec| user.permissions().check(spec, Db(client.db.load(Relaxed)), args).is_ok())
}

/// Returns whether a client is subscribed, blocked or tracking keys, and so receives data without further requests.
fn is_receiving(client: &Client) -> bool {
    client.inbox.is_subscribed() || client.waits.load(Relaxed) || client.tracker.lock().is_some()
}

/// Returns whether a user may run the commands that are still in effect on a connection, such as its subscriptions.
fn may_stay_connected(client: &Client, user: &User) -> bool {
    let may_run = |args: &[&[u8]]| may_run(client, user, args);
    let may_listen = |kind| {
        let names = client.inbox.subscriptions(kind);
        names.iter().all(|name| user.permissions().allows_subscription(name, matches!(kind, Pattern)))
    };
    let waiter = client.waiter.lock().clone();
    (!client.monitor.load(Relaxed) || may_run(&[b"monitor"]))
        && (client.tracker.lock().is_none() || may_run(&[b"client", b"tracking"]))
        && (client.replica.get().is_none() || may_run(&[b"sync"]) || may_run(&[b"psync", b"?", b"-1"]))
        && waiter.is_none_or(|waiter| may_run(&waiter.request.iter().map(Vec::as_slice).collect::<Vec<_>>()))
        && [Channel, Pattern, ShardChannel].into_iter().all(may_listen)
}
