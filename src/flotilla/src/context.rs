//! The state shared by the verbs of one command, or of one shell: options, output, connections, and
//! the open transaction.

use std::cell::Cell;
use std::io::{BufRead, BufReader, IsTerminal, Read, Write};
use std::rc::Rc;
use std::time::Duration;

use admin::Admin;
use bytes::Bytes;
use client::database::Transaction;
use client::{Client, Database, Settings, WriteMode};
use etcd::RowProtection;

use crate::etcd_keys::EtcdKeys;
use crate::failure::Failure;
use crate::interrupt::Stdin;
use crate::options::{GlobalOptions, ValueForm};
use crate::output::{Output, note};
use crate::read_source::ReadSource;
use crate::space::{KeySpace, OtherSpace, Space, Wanted};
use crate::timestamp_arg::TimestampArg;
use crate::transaction::{self, OpenTxn, SETTLE_TIMEOUT};
use crate::write_target::{TxnTarget, WriteTarget};
use crate::{endpoints, escape, progress};

/// The options that say how an argument with backslashes is meant.
pub(crate) const ESCAPES_ADVICE: &str = "--escaped decodes its escapes, --literal confirms it";

/// Shows a question, and reads the user's answer.
pub(crate) trait Ask: std::fmt::Debug {
    fn ask(&self, question: &str) -> Result<String, Failure>;
}

/// What a verb runs with. Connections are made on first use.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) options: GlobalOptions,
    pub(crate) output: Output,
    /// The transaction that `begin` opened.
    pub(crate) txn: Option<OpenTxn>,
    /// The line editor of the shell, which may have read an answer already.
    pub(crate) editor: Option<Rc<dyn Ask>>,
    /// All writes of transactional data pass it.
    pub(crate) protection: RowProtection,
    other_space: Rc<OtherSpace>,
    /// The command has said that it takes escapes as they are typed.
    has_noted_escapes: Cell<bool>,
    /// A value of the command has consumed stdin.
    has_read_stdin: Cell<bool>,
    client: Option<Client>,
    admin: Option<Admin>,
}

impl Context {
    pub(crate) fn new(options: GlobalOptions) -> Context {
        let output = Output::new(&options);
        Context {
            options,
            output,
            txn: None,
            editor: None,
            protection: RowProtection::default(),
            other_space: Rc::new(OtherSpace::new()),
            has_noted_escapes: Cell::new(false),
            has_read_stdin: Cell::new(false),
            client: None,
            admin: None,
        }
    }

    /// The context of one shell line: the same connections with the options of that line. It takes
    /// the open transaction; `restore` returns it.
    pub(crate) fn for_line(&mut self, options: GlobalOptions) -> Context {
        let client = self.client.as_ref().map(|client| client.with_settings(settings(&options)));
        let mut txn = self.txn.take();
        txn.iter_mut().for_each(|txn| txn.set_timeout(options.timeout));
        let editor = self.editor.clone();
        let admin = self.admin.clone();
        let other_space = self.other_space.clone();
        let protection = self.protection.clone();
        Context { txn, editor, protection, other_space, client, admin, ..Context::new(options) }
    }

    /// Takes back the open transaction, and the connections made by the line.
    pub(crate) fn restore(&mut self, line: Context) {
        self.client = self.client.take().or(line.client);
        self.admin = self.admin.take().or(line.admin);
        self.txn = line.txn;
    }

    /// The client, connected on first use.
    pub(crate) async fn client(&mut self) -> Result<Client, Failure> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let endpoints = endpoints::discover(&self.options.endpoints);
        let security = endpoints::security(&self.options)?;
        let settings = settings(&self.options);
        let connect = async || Ok(Client::connect_with(&endpoints, settings, &security).await?);
        let client = endpoints::connect(&self.options, &security, connect).await?;
        self.client = Some(client.clone());
        Ok(client)
    }

    /// The client as the verbs for data use it.
    pub(crate) async fn database(&mut self) -> Result<Database, Failure> {
        self.client().await.map(Database::from)
    }

    /// The connection to the scheduler's admin service, made on first use.
    pub(crate) async fn admin(&mut self) -> Result<Admin, Failure> {
        if let Some(admin) = &self.admin {
            return Ok(admin.clone());
        }
        let endpoints = endpoints::discover(&self.options.endpoints);
        let security = endpoints::security(&self.options)?;
        let timeout = self.options.timeout;
        let connect = async || Ok(Admin::connect(&endpoints, timeout, &security).await?);
        let admin = endpoints::connect(&self.options, &security, connect).await?;
        self.admin = Some(admin.clone());
        Ok(admin)
    }

    /// A context whose client is served by nodes that await a restore.
    pub(crate) async fn for_restore(&self) -> Result<Context, Failure> {
        let endpoints = endpoints::discover(&self.options.endpoints);
        let security = endpoints::security(&self.options)?.for_restore();
        let settings = settings(&self.options);
        let connect = async || Ok(Client::connect_with(&endpoints, settings, &security).await?);
        let client = endpoints::connect(&self.options, &security, connect).await?;
        Ok(Context { client: Some(client), ..Context::new(self.options.clone()) })
    }

    /// A new connection to a gateway, so that a shell outlasts the gateways that it has used.
    pub(crate) async fn etcd_keys(&mut self) -> Result<EtcdKeys, Failure> {
        let client = self.client().await?;
        let nodes = endpoints::discover(&self.options.endpoints);
        Ok(Box::pin(EtcdKeys::connect(&client, &nodes)).await?)
    }

    /// Refuses `what` if it is used together with `--etcd`.
    pub(crate) fn refuse_with_etcd(&self, what: &str, is_used: bool) -> Result<(), Failure> {
        match self.options.etcd && is_used {
            true => Err(Failure::Usage(format!("{what} cannot be used with --etcd"))),
            false => Ok(()),
        }
    }

    /// Waits, for at most `timeout`, until the client has resolved the locks of finished
    /// transactions.
    pub(crate) async fn settle(&self, timeout: Duration) {
        if let Some(client) = &self.client {
            client.wait_for_background_tasks(timeout).await;
        }
        self.end_edits().await;
    }

    /// Lets gateways start on data that were written here, unless a transaction may still do so.
    pub(crate) async fn end_edits(&self) {
        if self.txn.is_none() {
            self.protection.end_edits().await;
        }
    }

    /// Ends the hold of finished reads on garbage collection, so that the next command meets none.
    pub(crate) async fn release_barrier(&self) {
        if let Some(client) = &self.client {
            // If the release fails, the barrier expires.
            let _ = tokio::time::timeout(SETTLE_TIMEOUT, client.release_barrier()).await;
        }
    }

    /// The key space of a verb that is given this `--at`, or none.
    pub(crate) fn space(&self, at: Option<TimestampArg>) -> Space {
        match self.txn.is_some() || self.options.txn || at.is_some() {
            true => Space::Transactional,
            false => Space::Raw,
        }
    }

    fn key_space(&self, at: Option<TimestampArg>) -> KeySpace {
        if self.options.etcd { KeySpace::Etcd } else { KeySpace::Stored(self.space(at)) }
    }

    /// Says on stderr if the verb has printed a key that gateways have encoded. Only the default
    /// prefix is considered, so that other reads cost no further request.
    pub(crate) async fn note_gateway_data(&self, at: Option<TimestampArg>, key: &[u8]) {
        if let Some(client) = &self.client
            && self.space(at) == Space::Transactional
            && key.starts_with(etcd::DEFAULT_PREFIX.as_bytes())
        {
            Box::pin(self.other_space.note_gateway_data(client, key)).await;
        }
    }

    /// Says on stderr if what the verb has looked for is in another key space.
    pub(crate) async fn note_other_space(&self, at: Option<TimestampArg>, wanted: Wanted) {
        if let Some(client) = &self.client {
            Box::pin(self.other_space.note_keys(client, self.key_space(at), wanted)).await;
        }
    }

    /// The error for a key that does not exist, after a note if the other key space has it.
    pub(crate) async fn not_found(&self, at: Option<TimestampArg>, key: Bytes) -> Failure {
        let failure = Failure::NotFound(escape::show(&key));
        self.note_other_space(at, Wanted::Keys(vec![key])).await;
        failure
    }

    /// Where a verb reads: the open transaction if there is one, else a snapshot for `--at` or
    /// `--txn`, else a gateway for `--etcd`, else raw data.
    pub(crate) async fn read_source(
        &mut self,
        at: Option<TimestampArg>,
    ) -> Result<ReadSource<'_>, Failure> {
        self.refuse_with_etcd("--at", at.is_some())?;
        if self.options.etcd {
            return Ok(ReadSource::Etcd(self.etcd_keys().await?));
        }
        if self.txn.is_none() {
            let db = self.database().await?;
            return Ok(match self.space(at) {
                Space::Raw => ReadSource::Raw(db.raw().clone()),
                Space::Transactional => {
                    let at = at.unwrap_or(TimestampArg::Now);
                    ReadSource::Snapshot(transaction::snapshot(&db, at).await?)
                }
            });
        }
        match (&self.txn, at) {
            (Some(txn), None) => txn.read_source(),
            _ => {
                let reason = "--at cannot be used in a transaction, which reads as of its start \
                              (`begin --at` chooses another time)";
                Err(Failure::Usage(reason.to_owned()))
            }
        }
    }

    /// Where a verb writes: the open transaction if there is one, else a transaction of its own for
    /// `--txn`, else raw data.
    pub(crate) async fn write_target(&mut self) -> Result<WriteTarget<'_>, Failure> {
        match self.txn {
            Some(_) => Ok(WriteTarget::Transactional(self.open_txn_target()?)),
            None => {
                Ok(WriteTarget::new(self.database().await?, self.space(None), &self.protection))
            }
        }
    }

    /// The target of a write with `--if-version`, which is a commit of its own.
    pub(crate) async fn conditional_target(&mut self) -> Result<TxnTarget<'static>, Failure> {
        self.refuse_with_etcd("--if-version", true)?;
        if self.txn.is_some() {
            let reason = "--if-version cannot be used in a transaction, which checks its reads";
            return Err(Failure::Usage(reason.to_owned()));
        }
        Ok(TxnTarget::new(self.database().await?, &self.protection, None))
    }

    /// The open transaction as the target of writes.
    pub(crate) fn open_txn_target(&mut self) -> Result<TxnTarget<'_>, Failure> {
        let transaction = self.txn.as_mut().ok_or_else(transaction::none_open)?.writable()?;
        let client = self.client.clone().expect("the client has begun the transaction");
        Ok(TxnTarget::new(client.into(), &self.protection, Some(transaction)))
    }

    /// The open transaction, for a verb that locks keys.
    pub(crate) fn writable_txn(&mut self) -> Result<&mut Transaction, Failure> {
        self.txn.as_mut().ok_or_else(transaction::none_open)?.writable()
    }

    /// The bytes of a key or value on the command line: those that are typed, except with `--hex`
    /// or `--escaped`.
    pub(crate) fn key(&self, typed: &str) -> Result<Bytes, Failure> {
        if self.options.hex {
            return Ok(escape::parse_hex(typed)?);
        }
        if self.options.decodes_escapes() {
            return Ok(escape::parse(typed)?);
        }
        if self.may_be_escaped(typed) && !self.has_noted_escapes.replace(true) {
            note(&format!("note: an argument is taken as typed; {ESCAPES_ADVICE}"));
        }
        Ok(Bytes::copy_from_slice(typed.as_bytes()))
    }

    /// Whether an argument looks like bytes that were copied from a table, and no option says how
    /// it is meant. `\n` and `\\` do not count, because JSON and paths have them.
    pub(crate) fn may_be_escaped(&self, typed: &str) -> bool {
        let GlobalOptions { hex, escaped, literal, .. } = self.options;
        let has_bytes = typed.contains("\\x") || typed.contains("\\0") || typed.starts_with("x'");
        !(hex || escaped || literal)
            && has_bytes
            && escape::parse(typed).is_ok_and(|bytes| bytes != typed)
    }

    /// Parses a region boundary. Boundaries are binary, so they have escapes by default, as
    /// `region ls -o plain` prints them.
    pub(crate) fn boundary(&self, typed: &str) -> Result<Bytes, Failure> {
        match self.options.hex || self.options.literal {
            true => self.key(typed),
            false => Ok(escape::parse(typed)?),
        }
    }

    /// Parses several keys.
    pub(crate) fn keys(&self, typed: &[String]) -> Result<Vec<Bytes>, Failure> {
        typed.iter().map(|key| self.key(key)).collect()
    }

    /// The bytes of a value. Its text may come from anybody, so only `form` makes it name a file.
    ///
    /// A bare `-` is refused on the command line, where many programs take it for stdin. In a shell
    /// or a script it is a value, because stdin may hold the following commands.
    pub(crate) fn value(&self, typed: &str, form: ValueForm) -> Result<Bytes, Failure> {
        let is_command_line = self.editor.is_none() && self.txn.is_none();
        let usage = |reason: &str| Err(Failure::Usage(reason.to_owned()));
        match (typed, form.file) {
            ("-", true) if is_command_line => self.value_from_stdin(),
            ("-", true) => usage("`--file -` cannot read stdin in the shell or in `txn`"),
            (path, true) => Ok(std::fs::read(path).map_err(Failure::io(path))?.into()),
            ("-", false) if is_command_line && !self.options.literal => usage(
                "the value - is ambiguous: `--file -` reads stdin, and --literal means a dash",
            ),
            (text, false) => self.key(text),
        }
    }

    fn value_from_stdin(&self) -> Result<Bytes, Failure> {
        if self.has_read_stdin.replace(true) {
            return Err(Failure::Usage("only one value can be read from stdin".to_owned()));
        }
        let mut bytes = Vec::new();
        let read = Stdin::open().and_then(|mut stdin| stdin.read_to_end(&mut bytes));
        read.map_err(Failure::io("stdin"))?;
        Ok(bytes.into())
    }

    /// Like [`Context::confirm_action`] for a change of the cluster, which is named if it is a
    /// guess.
    pub(crate) fn confirm(&self, yes: bool, action: &str) -> Result<(), Failure> {
        let guess = endpoints::guess(&self.options.endpoints);
        let cluster = guess.map(|cluster| format!(" The cluster is {cluster}."));
        self.confirm_action(yes, &format!("{action}{}", cluster.unwrap_or_default()))
    }

    /// Asks the user to confirm `action`, which cannot be undone, unless `yes` is set. Without a
    /// terminal it is refused.
    pub(crate) fn confirm_action(&self, yes: bool, action: &str) -> Result<(), Failure> {
        let endpoints = &self.options.endpoints;
        if !endpoints.is_empty() && endpoints.iter().all(String::is_empty) {
            let reason = "--endpoints or FLOTILLA_ENDPOINTS is empty: name the cluster to change";
            return Err(Failure::Usage(reason.to_owned()));
        }
        if yes {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            return Err(Failure::Usage(format!("{action} Confirm with --yes.")));
        }
        progress::erase();
        let question = format!("{action} Continue? [y/N] ");
        let answer = match &self.editor {
            // The editor writes to stdout, where the user may not see the question.
            Some(editor) if std::io::stdout().is_terminal() => editor.ask(&question)?,
            _ => ask_on_stdin(&question)?,
        };
        require_yes(&answer)
    }
}

pub(crate) fn require_yes(answer: &str) -> Result<(), Failure> {
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::Usage("cancelled, nothing was changed".to_owned())),
    }
}

pub(crate) fn ask_on_stdin(question: &str) -> Result<String, Failure> {
    write!(std::io::stderr(), "{question}").map_err(Failure::io("stderr"))?;
    let mut answer = String::new();
    let read = Stdin::open().and_then(|stdin| BufReader::new(stdin).read_line(&mut answer));
    read.map(|_| answer).map_err(Failure::io("stdin"))
}

/// The client settings that correspond to the options.
pub(crate) fn settings(options: &GlobalOptions) -> Settings {
    let write_mode = if options.plain_writes { WriteMode::Plain } else { WriteMode::ExactlyOnce };
    Settings { budget: options.timeout, write_mode, ..Settings::default() }
}
