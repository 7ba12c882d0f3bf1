//! Applies user changes, authenticates sessions, and closes the connections that a change leaves without permission.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::error::UsersError;
use super::stored::StoredUsers;
use crate::acl::{AclError, Channels, DEFAULT_USER, Declared, Revoked, User, Users};
use crate::cluster::node::access::{Access, Unguarded};
use crate::cluster::shared::error::SharedError;
use crate::cluster::shared::own_users::log_outdated;
use crate::cluster::shared::users::SharedUsers;
use crate::command::find;
use crate::datadir::{self, data_directories};
use crate::disk::text;
use crate::ordered::IntoTree;
use crate::pubsub::Subscription::{Channel, Pattern, ShardChannel};
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::server::connection::session::Session;
use crate::settings::{Setting, Settings};
use crate::types::Db;
use crate::types::text::key;

/// Returns the channels that a new user may use.
pub(in crate::server) fn default_channels(settings: &Settings) -> Channels {
    if settings.word(Setting::AclPubsubDefault) == "allchannels" { Channels::All } else { Channels::None }
}

/// Returns the path of the ACL file, if there is one. A relative path starts in the data directory.
pub(in crate::server) fn acl_file(settings: &Settings) -> Option<PathBuf> {
    let name = settings.string(Setting::Aclfile);
    (!name.is_empty()).then(|| settings.dir().join(&*name))
}

/// Reads the users that the settings `requirepass`, `users` and `aclfile` define, and checks them as far as that is
/// possible before the data directory is opened.
pub(in crate::server) fn read_configured(settings: &Settings) -> Result<Declared, UsersError> {
    let declared = read_declared(settings)?;
    if settings.bool(Setting::ClusterEnabled) && !Access::is_configured(settings) && declared.users()?.are_protected() {
        return Err(Unguarded.into());
    }
    let has_stored_users = || data_directories(&settings.dir()).iter().any(|path| path.join(datadir::USERS).exists());
    if declared.is_ambiguous(None)? && !has_stored_users() { Err(UsersError::Ambiguous) } else { Ok(declared) }
}

pub(in crate::server) fn read_declared(settings: &Settings) -> Result<Declared, UsersError> {
    let lines = settings.string(Setting::Users);
    let (origin, text) = match acl_file(settings) {
        None => ("setting users".to_owned(), Ok(lines.as_bytes().to_vec())),
        Some(path) if lines.is_empty() => (format!("ACL file {}", path.display()), text::read_file(&path, usize::MAX)),
        Some(_) => return Err(UsersError::TwoSources),
    };
    let text = text.map_err(|cause| UsersError::Unreadable { origin: origin.clone(), cause })?;
    let password = settings.string(Setting::Requirepass);
    Declared::parse(&text, default_channels(settings), &password).map_err(|error| {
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
    /// Installs the stored users, with the changes of the configuration since the last start. Called before any client
    /// is served.
    pub(in crate::server) fn start_users(self: &Arc<Self>, declared: Declared) -> Result<(), UsersError> {
        let (previous, users) = StoredUsers::read(self.data_dir.path())?.unzip();
        if declared.is_ambiguous(previous.as_ref().map(|it| &it.declared))? {
            return Err(UsersError::Ambiguous);
        }
        let is_recovering = self.cluster.is_some() && !self.settings.bool(Setting::ObeyClusterUsers);
        let users = match previous.as_ref().zip(users).filter(|_| !is_recovering) {
            Some((previous, mut users)) => {
                declared.apply(&previous.declared, &previous.revoked, &mut users)?;
                // A cluster's users may be newer than the stored ones, so its members check this later.
                if self.cluster.is_none()
                    && let Some(name) = declared.unapplied_replacement(&previous.declared, &users)?
                {
                    return Err(SharedError::RevokedPassword(key(&name).to_string()).into());
                }
                users
            }
            None => declared.users()?,
        };
        self.check_bus(users.are_protected())?;
        if self.cluster.is_none() {
            log_outdated(&declared, &users);
        }
        let stored = StoredUsers { text: users.text(), declared, revoked: Revoked::default() };
        // A full disk must not prevent the start. The next start finds the same changes again.
        if previous.as_ref() != Some(&stored)
            && !is_recovering
            && let Err(error) = stored.write(self.data_dir.path())
        {
            tracing::warn!("{error}");
        }
        *self.acl.stored.lock() = stored;
        self.set_users(users, false);
        self.share_users()?;
        Ok(self.check_bus(self.acl.users().are_protected())?)
    }

    /// Fails if the data is to be protected by passwords, but this node's bus admits anyone.
    pub(in crate::server) fn check_bus(&self, is_protected: bool) -> Result<(), Unguarded> {
        let is_open = self.cluster.as_ref().is_some_and(|node| !node.bus.is_guarded());
        if is_protected && is_open { Err(Unguarded) } else { Ok(()) }
    }

    /// On a cluster node, starts applying the cluster's user list.
    pub(in crate::server) fn share_users(self: &Arc<Self>) -> Result<(), UsersError> {
        if let Some(node) = self.cluster.as_ref() {
            let (server, follows_cluster) = (Arc::downgrade(self), self.settings.bool(Setting::ObeyClusterUsers));
            let set_users = move |users, is_catching_up| {
                if let Some(server) = server.upgrade().filter(|_| follows_cluster) {
                    server.set_users(users, is_catching_up);
                    tracing::info!("applied the cluster's ACL users");
                }
            };
            let declared = follows_cluster.then(|| self.acl.stored.lock().declared.clone());
            let _ = self.acl.shared.set(SharedUsers::start(node, declared, Box::new(set_users))?);
        }
        Ok(())
    }

    /// Makes a change of this server's own users durable, and then applies it. The caller holds `acl.changing`.
    fn store_and_set_users(&self, users: Users) -> Result<(), UsersError> {
        let mut stored = self.acl.stored.lock().clone();
        stored.text = users.text();
        stored.revoked.note(&self.acl.users(), &users, 0);
        stored.write(self.data_dir.path())?;
        *self.acl.stored.lock() = stored;
        self.set_users(users, false);
        Ok(())
    }

    /// Records that a command has written or loaded the configuration, so that the next start does not take that for
    /// an operator's change. The caller holds `acl.changing`.
    pub(in crate::server) fn note_declared(&self, edit: impl FnOnce(&mut Declared)) -> Result<(), UsersError> {
        let mut stored = self.acl.stored.lock().clone();
        edit(&mut stored.declared);
        stored.revoked = Revoked::default();
        stored.write(self.data_dir.path())?;
        if let Some(shared) = self.acl.shared.get() {
            shared.note_declared(&stored.declared).map_err(UsersError::NotStored)?;
        }
        *self.acl.stored.lock() = stored;
        Ok(())
    }

    /// Installs new users, and closes the connections that lose access. As in Redis, a client stays authenticated when
    /// its password is removed, unless this node is catching up with the cluster's users: the cluster may have removed
    /// the password before the client sent it.
    fn set_users(&self, users: Users, is_catching_up: bool) {
        let mut in_force = self.acl.users.write();
        let before = std::mem::replace(&mut *in_force, Arc::new(users));
        self.limits.password_required.store(!in_force.is_open(), Relaxed);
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
            if !user.is_some_and(|user| may_run(client, user, &command.map(str::as_bytes))) {
                return Err(UsersError::NotPermitted);
            }
            // An older build may have allowed passwords without a secret. Their revocation must still work.
            let was_protected = users.are_protected();
            let answer = edit(users)?;
            self.check_bus(!was_protected && users.are_protected())?;
            Ok(answer)
        };
        let mut users = Users::clone(&self.acl.users());
        match self.acl.shared.get().filter(|shared| shared.is_member()) {
            Some(shared) => shared.change(&users, edit).await?,
            None => edit(&mut users).and_then(|answer| self.store_and_set_users(users).map(|()| answer)),
        }
    }

    /// Makes `requirepass` the password of the default user.
    pub(in crate::server) async fn apply_requirepass(&self, client: &Client) -> Result<(), UsersError> {
        let edit = |users: &mut Users| {
            users.set_default_password(&self.settings.string(Setting::Requirepass));
            Ok(())
        };
        self.change_users(client, ["CONFIG", "SET"], edit).await
    }

    /// Stores the active users in the setting `users`, for CONFIG REWRITE, unless they come from an ACL file.
    pub(in crate::server) fn store_users_in_settings(&self) -> Result<(), UsersError> {
        let (settings, text) = (&*self.settings, self.acl.users().text());
        let is_declared = || {
            let mut declared = read_declared(settings).ok()?;
            if !settings.is_configured(Setting::Requirepass) {
                declared.set_requirepass(&settings.string_after_restart(Setting::Requirepass));
            }
            Some(declared.users().ok()?.text() == text)
        };
        if acl_file(settings).is_none() && is_declared() != Some(true) {
            let text = String::from_utf8(text).map_err(|_| UsersError::NotUtf8)?;
            settings.set_users(if settings.is_redis_format() { as_declared(settings, &text) } else { text });
        }
        Ok(())
    }

    /// Calls `note_declared` after CONFIG REWRITE.
    pub(in crate::server) fn note_rewritten(&self) -> Result<(), UsersError> {
        let settings = &*self.settings;
        let [lines, password] = [Setting::Users, Setting::Requirepass].map(|it| settings.string_after_restart(it));
        let written = Declared::parse(lines.as_bytes(), default_channels(settings), "")?;
        self.note_declared(|declared| {
            declared.set_requirepass(&password);
            if acl_file(settings).is_none() {
                declared.copy_lines(&written);
            }
        })
    }

    /// Authenticates a session that has proved its identity another way, such as by a certificate. Returns false, and
    /// changes nothing, if the user is unknown or disabled.
    pub(crate) fn authenticate_as(&self, session: &mut Session, name: &[u8]) -> bool {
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
