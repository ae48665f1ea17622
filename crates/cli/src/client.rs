//! Connects to a member that answers.
//!
//! Requests go to all known addresses, at short intervals, so that a member that hangs causes no delay. The first
//! member that answers, has a quorum and is no witness is used. If there is none, the one that knows most is used.

use std::path::Path;
use std::time::Duration;

use howdah_config::{Config, HostPort, default_path};
use howdah_core::level::PREVIOUS_LEVEL;
use howdah_core::report::ClusterReport;
use howdah_core::text::shell_path;
use howdah_pki::{Paths, TlsStore, TokenClientTls, files, token};
use howdah_rpc::access::Access;
use howdah_rpc::channel::{self, root_cause};
use howdah_rpc::control::StatusRequest;
use howdah_rpc::control::control_client::ControlClient;
use howdah_rpc::known_members::KnownMembers;
use tokio::task::JoinSet;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::args::Global;
use crate::failure::Failure;

/// The generated client, which adds the token, if there is one, to each call.
pub type Client = ControlClient<InterceptedService<Channel, BearerToken>>;

/// A member that does not answer within this time is treated as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(2000);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// A member whose machine is busy, for example with a copy, must not end a command that is in progress.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// Interval between requests to successive addresses, so that the first address usually wins if all members answer.
const INTERVAL: Duration = Duration::from_millis(60);
const TOO_OLD: &str = "the cluster has members before version 0.6.0; upgrade them to 0.6.0 first, or stop all members and \
                       start them with this version";
const DEFAULT_ADDRESS: &str = "127.0.0.1:7432";

/// A connection to a member, and the member's view of the cluster.
pub struct Reached {
    pub client: Client,
    pub status: ClusterReport,
    pub address: String,
}

/// Where to connect, and how to authenticate.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// HOST:PORT of each member. The first address can be the Unix socket of the member on this machine.
    pub addresses: Vec<String>,
    /// Certificates of the client and of the CA.
    pub access: Access,
    pub token: BearerToken,
    /// The members that these addresses have last led to. Only a client with `--keys` writes this.
    pub known: Option<(KnownMembers, Memory)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    Own,
    OfProxy,
}

/// A token that is sent with each call.
#[derive(Clone, Debug, Default)]
pub struct BearerToken(Option<MetadataValue<Ascii>>);

impl Interceptor for BearerToken {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl BearerToken {
    /// Returns the token, and the cluster's name if the token contains it.
    fn read(file: &Path) -> Result<(Self, Option<String>), Failure> {
        let usage = |why: String| Failure::Usage(format!("--token-file: {why}"));
        if file.to_str().and_then(token::scope).is_some() {
            return Err(usage("this is a token; write the path of a file that contains it".into()));
        }
        let text = files::read_secret(file).map_err(|why| usage(why.to_string()))?;
        let value = format!("Bearer {}", text.trim()).parse::<MetadataValue<Ascii>>();
        let mut value =
            value.map_err(|_| usage(format!("{} does not contain a token", file.display())))?;
        value.set_sensitive(true);
        Ok((Self(Some(value)), token::scope(text.trim()).map(str::to_owned)))
    }
}

impl Endpoints {
    /// Endpoints without a token.
    pub fn new(addresses: Vec<String>, access: Access) -> Self {
        Self { addresses, access, token: BearerToken::default(), known: None }
    }

    pub fn client(&self, address: &str) -> Result<Client, String> {
        let channel =
            channel::with_silence_limit(address, CONNECT_TIMEOUT, SILENCE_LIMIT, &self.access);
        let channel = channel.map_err(|error| error.to_string())?;
        Ok(ControlClient::with_interceptor(channel, self.token.clone()))
    }
}

/// Finds out where to connect, and how to authenticate.
///
/// Addresses: `--endpoint`; else the addresses in the configuration; else the local default. The Unix socket of the
/// member on this machine comes before the addresses in the configuration, unless `--token-file` or `--keys` is set.
/// Authentication: the token; else the certificate of `--keys`; else that in the configuration. With `--endpoint`, the
/// configuration is used only if `--config` names it.
///
/// # Errors
/// `Failure::Usage` if the specified configuration, keys or token cannot be used.
pub fn endpoints(global: &Global) -> Result<Endpoints, Failure> {
    let file = global.config.as_deref().or(default_path());
    let has_credentials =
        global.keys.is_some() || (global.token_file.is_some() && global.ca.is_some());
    // With --endpoint, the configuration is needed only for its credentials, and only if --config names it.
    let needs_config = global.endpoint.is_none() || (global.config.is_some() && !has_credentials);
    let (config, proxy) = match file.filter(|_| needs_config).map(Config::load) {
        None => (None, None),
        Some(Ok((config, _))) => (Some(config), None),
        Some(Err(error)) => (
            None,
            Some(
                crate::proxy_machine::on_this_machine(global)
                    .ok_or_else(|| Failure::Usage(error.to_string()))?,
            ),
        ),
    };
    let configured = config
        .as_ref()
        .map(Config::control_addresses)
        .or(proxy.as_ref().map(|config| config.members.clone()));
    let mut addresses =
        endpoint_option(global)?.or(configured).unwrap_or_else(|| vec![DEFAULT_ADDRESS.to_owned()]);
    if let Some(file) = &global.token_file {
        let (token, scope) = BearerToken::read(file)?;
        let access = token_access(global, config.as_ref(), scope.as_deref())?;
        return Ok(Endpoints { addresses, access, token, known: None });
    }
    if let Some(dir) = &global.keys {
        let scope = config.as_ref().map(|config| config.scope.as_str());
        let known = Some((KnownMembers::new(dir, &addresses), Memory::Own));
        return Ok(Endpoints { known, ..Endpoints::new(addresses, access_in_dir(dir, scope)?) });
    }
    if let Some(config) = proxy {
        // Anyone who can read `raft.password` can issue such a certificate.
        let access = crate::proxy_machine::access(&config, howdah_pki::Role::Admin)?;
        let known =
            config.state_dir().map(|dir| (KnownMembers::new(&dir, &addresses), Memory::OfProxy));
        return Ok(Endpoints { known, ..Endpoints::new(addresses, access) });
    }
    let Some(config) = config else { return Ok(Endpoints::new(addresses, Access::Insecure)) };
    // Through the agent's Unix socket, root and the user that runs howdah need no credentials.
    let socket = config.control_socket();
    let agent_listens = || std::os::unix::net::UnixStream::connect(&socket).is_ok();
    let local = (global.endpoint.is_none() && agent_listens())
        .then(|| format!("{}{}", channel::SOCKET_PREFIX, socket.display()));
    match (access_in_config(&config), local) {
        (Ok(access), Some(local)) => {
            addresses.insert(0, local);
            Ok(Endpoints::new(addresses, access))
        }
        // Without certificates, other members cannot be verified, so connect only to the local agent.
        (Err(_), Some(local)) => Ok(Endpoints::new(vec![local], Access::Insecure)),
        (access, None) => Ok(Endpoints::new(addresses, access?)),
    }
}

/// Returns what a client with a token uses to verify the members.
fn token_access(
    global: &Global,
    config: Option<&Config>,
    scope: Option<&str>,
) -> Result<Access, Failure> {
    if global.keys.is_some() {
        let text = "--keys and --token-file are alternatives; use only one of them";
        return Err(Failure::Usage(text.to_owned()));
    }
    let ca = match (&global.ca, config) {
        (Some(file), _) => file.clone(),
        (None, Some(Config { tls: Some(paths), .. })) => paths.ca.clone(),
        (None, Some(_)) => return Ok(Access::Insecure),
        (None, None) => {
            let text =
                "--token-file: add --ca FILE with the CA's certificate, to verify the members";
            return Err(Failure::Usage(text.to_owned()));
        }
    };
    let Some(scope) = scope else {
        let text = "--token-file: the token does not contain the cluster's name; use a token that \
                    `howdah token create` has printed (howdah_SCOPE_...)";
        return Err(Failure::Usage(text.to_owned()));
    };
    let tls =
        TokenClientTls::load(&ca, scope).map_err(|why| Failure::Usage(format!("--ca: {why}")))?;
    Ok(Access::TokenClientTls(tls))
}

/// Loads the certificates in a configuration.
///
/// # Errors
/// `Failure::Usage` if they cannot be read, for example because another user runs howdah.
pub fn access_in_config(config: &Config) -> Result<Access, Failure> {
    config.access().map_err(|why| {
        let hint = "use your own certificate with --keys, or run this command as the user that runs \
                    howdah";
        Failure::Usage(format!("tls: {why}; {hint}"))
    })
}

/// Loads the certificates in a directory like those that `howdah pki issue` creates.
///
/// # Errors
/// `Failure::Usage` if they cannot be used.
pub fn access_in_dir(dir: &Path, scope: Option<&str>) -> Result<Access, Failure> {
    static WARNING: std::sync::Once = std::sync::Once::new();
    let store = TlsStore::load(Paths::in_dir(dir), scope).map_err(|why| match why {
        howdah_pki::TlsStoreError::Expired { path } => {
            format!("--keys: {} has expired; {}", path.display(), how_to_renew(dir))
        }
        why if why.is_missing_file() => format!(
            "--keys or HOWDAH_KEYS: {why}; if your keys are lost, run `howdah pki issue admin NAME --dir /etc/howdah/tls --out DIR` as \
             root on a member, and copy DIR here"
        ),
        why => format!("--keys: {why}"),
    });
    let store = store.map_err(Failure::Usage)?;
    let now = howdah_pki::certificate_info::wall_clock();
    let certificate = &store.current().cert;
    let days = certificate.remaining(now).as_secs() / 86_400;
    if certificate.is_due(now) && days <= 30 {
        WARNING.call_once(|| {
            crate::output::warn(&format!(
                "your certificate expires in {days} days; {}",
                how_to_renew(dir)
            ))
        });
    }
    Ok(Access::Tls(store))
}

fn how_to_renew(keys: &Path) -> String {
    let ca = ca_beside(keys).unwrap_or_else(|| "DIRECTORY_OF_THE_CA".into());
    format!("renew it with `howdah pki renew {} --dir {}`", shell_path(keys), shell_path(ca))
}

/// The directory with the CA's key, if `howdah init` or `howdah pki issue` has created `keys` in its usual place.
pub fn ca_beside(keys: &Path) -> Option<std::path::PathBuf> {
    let parent = keys.parent()?;
    [parent.join("pki"), parent.to_owned()].into_iter().find(|dir| dir.join(files::CA_KEY).exists())
}

/// Parses the addresses in `--endpoint`, if it is set.
fn endpoint_option(global: &Global) -> Result<Option<Vec<String>>, Failure> {
    let Some(list) = &global.endpoint else { return Ok(None) };
    let parts = list.split(',').map(str::trim).filter(|part| !part.is_empty());
    let addresses: Vec<String> = parts.map(str::to_owned).collect();
    if addresses.is_empty() {
        return Err(Failure::Usage("--endpoint is empty; write HOST:PORT".to_owned()));
    }
    for address in &addresses {
        if !address.starts_with(channel::SOCKET_PREFIX) && HostPort::parse(address).is_none() {
            let what = format!("--endpoint: invalid address `{address}`; write HOST:PORT");
            return Err(Failure::Usage(what));
        }
    }
    Ok(Some(addresses))
}

/// Sends requests to all `endpoints` and returns the best answer.
///
/// # Errors
/// `Failure::Error` if no member answers, with the reason for each address.
pub async fn reach(endpoints: &Endpoints) -> Result<Reached, Failure> {
    reach_except(endpoints, "").await
}

/// Like [`reach`], but prefers any other member of `status` to this one, whose agent is about to end.
///
/// # Errors
/// See [`reach`].
pub async fn reach_other(
    endpoints: &Endpoints,
    status: &ClusterReport,
    member: &str,
) -> Result<Reached, Failure> {
    let others = status.all_members().map(|member| member.control_address.clone());
    let mut all = endpoints.clone();
    all.addresses.extend(others.filter(|address| !endpoints.addresses.contains(address)));
    reach_except(&all, member).await
}

/// How suitable the member that has sent this is. All parts are true for the best ones.
fn rank(status: &ClusterReport, except: &str) -> [bool; 4] {
    let is_witness = status.witnesses.iter().any(|member| member.name == status.answered_by);
    let is_other = except.is_empty() || status.answered_by.0 != except;
    [
        status.voters.has_quorum,
        is_other,
        status.voters.has_quorum || !status.members.is_empty(),
        !is_witness,
    ]
}

/// If none of the addresses answers, the members that are remembered for them are asked. A single address of `--endpoint` means
/// that member, and not its cluster.
async fn reach_except(endpoints: &Endpoints, except: &str) -> Result<Reached, Failure> {
    let mut reached = ask_all(endpoints, except).await;
    let names_cluster =
        |(_, memory): &&(_, Memory)| *memory == Memory::OfProxy || endpoints.addresses.len() > 1;
    let Some((known, memory)) = endpoints.known.as_ref().filter(names_cluster) else {
        return reached;
    };
    if reached.is_err() {
        let mut addresses = known.read();
        addresses.retain(|address| !endpoints.addresses.contains(address));
        reached = ask_all(&Endpoints { addresses, ..endpoints.clone() }, except).await.or(reached);
    }
    if let Ok(Reached { status, .. }) = &reached
        && status.voters.has_quorum
        && *memory == Memory::Own
    {
        // The directory of the keys may be read-only.
        let _ = known.write(&Vec::from_iter(
            status.all_members().map(|member| member.control_address.clone()),
        ));
    }
    reached
}

async fn ask_all(endpoints: &Endpoints, except: &str) -> Result<Reached, Failure> {
    let mut requests = JoinSet::new();
    for (nth, address) in endpoints.addresses.iter().enumerate() {
        let address = address.clone();
        let endpoints = endpoints.clone();
        let delay = INTERVAL * u32::try_from(nth).unwrap_or(u32::MAX);
        requests.spawn(async move {
            tokio::time::sleep(delay).await;
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, ask(&address, &endpoints)).await;
            answer.unwrap_or_else(|_| Err("no answer".to_owned())).map_err(|why| (address, why))
        });
    }
    let mut best: Option<Reached> = None;
    let mut failed = Vec::new();
    while let Some(joined) = requests.join_next().await {
        match joined {
            Ok(Ok(reached)) if rank(&reached.status, except) == [true; 4] => return Ok(reached),
            Ok(Ok(reached)) => {
                let rank = |reached: &Reached| rank(&reached.status, except);
                best = best.filter(|best| rank(best) >= rank(&reached)).or(Some(reached));
            }
            Ok(Err((address, why))) => failed.push(format!("{address}: {why}")),
            Err(error) => failed.push(error.to_string()),
        }
    }
    best.ok_or_else(|| {
        failed.sort();
        let hint = match endpoints.access {
            Access::Insecure => {
                "; if the cluster uses certificates, pass --keys DIR or --token-file FILE"
            }
            Access::Tls(_) | Access::TokenClientTls(_) => "",
        };
        Failure::Error(format!(
            "no member gave a usable answer ({}); check --endpoint or -c, your certificate or token, \
             and whether `howdah run` is running on the members{hint}",
            failed.join("; ")
        ))
    })
}

/// Whether the cluster has members before the previous release. Those before 0.4.0 report no level.
pub fn is_too_old(status: &ClusterReport) -> bool {
    let has_begun = status.feature_level > 0 || status.leader.is_some();
    has_begun && status.feature_level < PREVIOUS_LEVEL
}

/// For a request of which such members would ignore a part, or after which they could not continue.
///
/// # Errors
/// `Failure::Refused` if the cluster has such members.
pub fn require_supported(status: &ClusterReport) -> Result<(), Failure> {
    if is_too_old(status) {
        return Err(Failure::Refused(
            "nothing was changed, because the members are too old for this command".to_owned(),
        ));
    }
    Ok(())
}

async fn ask(address: &str, endpoints: &Endpoints) -> Result<Reached, String> {
    let mut client = endpoints.client(address)?;
    let answer = client.status(StatusRequest { watch: false }).await;
    let mut stream = answer.map_err(|status| root_cause(&status))?.into_inner();
    match stream.message().await {
        Ok(Some(status)) => {
            static WARNING: std::sync::Once = std::sync::Once::new();
            let status = ClusterReport::from(status);
            if is_too_old(&status) {
                WARNING.call_once(|| crate::output::warn(TOO_OLD));
            }
            Ok(Reached { client, status, address: address.to_owned() })
        }
        Ok(None) => Err("an empty answer".to_owned()),
        Err(status) => Err(root_cause(&status)),
    }
}

/// Sends a request to the member at `address`, even if it has no quorum.
///
/// # Errors
/// The reason why the member did not answer.
pub async fn ask_one<T>(
    address: &str,
    endpoints: &Endpoints,
    question: impl AsyncFnOnce(&mut Client) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, String> {
    let mut client = endpoints.client(address)?;
    match tokio::time::timeout(ANSWER_TIMEOUT, question(&mut client)).await {
        Ok(answer) => answer.map(tonic::Response::into_inner).map_err(|status| root_cause(&status)),
        Err(_) => Err("no answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Format;

    fn global(endpoint: Option<&str>, config: Option<&str>) -> Global {
        Global {
            config: config.map(Into::into),
            endpoint: endpoint.map(str::to_owned),
            keys: None,
            token_file: None,
            ca: None,
            output: Format::Table,
        }
    }

    #[test]
    fn endpoints_are_parsed_and_a_missing_configuration_is_an_error() {
        let found = endpoint_option(&global(Some("a:1, b:2,"), Some("/nowhere.yml"))).unwrap();
        assert_eq!(found.unwrap(), ["a:1", "b:2"]);
        let failure = endpoints(&global(None, Some("/nowhere.yml"))).unwrap_err();
        assert_eq!(failure.exit_code(), crate::failure::USAGE);
        assert!(failure.to_string().contains("/nowhere.yml"), "{failure}");
    }

    #[tokio::test]
    async fn error_names_every_address_and_the_cause() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap().to_string();
        drop(free);
        let addresses = vec![address.clone(), "no-port".to_owned()];
        let failure = reach(&Endpoints::new(addresses, Access::Insecure)).await.err().unwrap();
        let text = failure.to_string();
        assert!(text.contains(&address) && text.contains("refused"), "{text}");
        assert!(text.contains("no-port"), "{text}");
    }

    #[test]
    fn token_files_can_have_a_byte_order_mark() {
        let (file, token) =
            (tempfile::NamedTempFile::new().unwrap(), token::generate("main").unwrap());
        let text = format!("\u{feff}{token}\r\n");
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into_bytes(), utf16] {
            std::fs::write(file.path(), bytes).unwrap();
            let (BearerToken(header), scope) = BearerToken::read(file.path()).unwrap();
            assert_eq!(header.unwrap(), format!("Bearer {token}").as_str());
            assert_eq!(scope.as_deref(), Some("main"));
        }
    }

    #[test]
    fn a_token_instead_of_its_file_is_not_shown() {
        let token = token::generate("main").unwrap();
        let failure = BearerToken::read(Path::new(&token)).err().unwrap().to_string();
        assert!(failure.contains("this is a token") && !failure.contains(&token), "{failure}");
    }

    #[tokio::test]
    async fn a_command_outlasts_a_silence_that_ends_connections_between_members() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut command = Endpoints::new(Vec::new(), Access::Insecure).client(&address).unwrap();
        let channel = channel::lazy(&address, CONNECT_TIMEOUT, &Access::Insecure).unwrap();
        let (mut member, request) = (ControlClient::new(channel), StatusRequest { watch: false });
        let two_calls = async {
            member.status(request).await.unwrap_err();
            member.status(request).await.unwrap_err();
        };
        tokio::select! {
            result = command.status(request) => panic!("the command has ended first: {result:?}"),
            () = two_calls => {}
        }
    }
}
