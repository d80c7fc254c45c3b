// SPDX-License-Identifier: Apache-2.0
//! The S3 settings, from the environment variables and files that the AWS tools read.
//!
//! Owns      their order of precedence: an environment variable, the credentials file, the config file.
//! Holds     1. a value that would fail in a request is refused with its name before the first one;
//!           2. a setting that chooses the server or the identity is honoured as the AWS CLI does, or refused;
//!           3. no message has the value of a secret.
//! Never     runs a `credential_process`, or assumes the role of a profile.

use super::s3_trust;
use crate::error::{BackupError, Result};
use cairn_common::syntax::decode_text;
use configparser::ini::Ini;
use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use std::{
    collections::{BTreeMap, HashMap},
    env, fs, io,
    path::{Path, PathBuf},
};

/// Settings, keyed by environment variable name.
type Settings = BTreeMap<String, String>;
type Profile = HashMap<String, Option<String>>;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const TOTAL_TIMEOUT: &str = "AWS_TIMEOUT";
/// `object_store` has no word that turns the limit of a whole request off.
const NO_TOTAL_TIMEOUT: &str = "365days";
/// The first that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const STS_ENDPOINT: &str = "AWS_ENDPOINT_URL_STS";
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const PROFILES: [&str; 2] = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
const CONTAINER_CREDENTIALS: [&str; 2] =
    ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
/// Each of these switches makes the AWS CLI use another of Amazon's endpoints.
const ENDPOINT_VARIANTS: [&str; 2] = ["AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT"];
const IGNORES_ENDPOINTS: &str = "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS";
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";
/// The AWS CLI's name and that of `object_store`, in this order.
const METADATA_ENDPOINTS: [&str; 2] = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];
const METADATA_MODE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE";
/// A profile has them under the same names in lower case.
const CREDENTIALS: [&str; 3] = [KEY_ID, "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

pub(crate) struct S3Settings {
    pub builder: AmazonS3Builder,
    /// If not, the client asks the container or the machine for some.
    pub has_credentials: bool,
    pub limits_whole_requests: bool,
}

impl S3Settings {
    pub(super) fn load() -> Result<S3Settings> {
        let variables =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut settings = settings_among(variables);
        let profile = read_profile(&settings, env::home_dir().as_deref())?;
        add_profile(&mut settings, &profile)?;
        check(&settings)?;
        let limits_whole_requests = settings.contains_key(TOTAL_TIMEOUT);
        settings.entry(TOTAL_TIMEOUT.to_owned()).or_insert_with(|| NO_TOTAL_TIMEOUT.to_owned());
        let mut builder = AmazonS3Builder::new();
        for (name, value) in &settings {
            if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
                builder = builder.with_config(key, value);
            }
        }
        let is_plain = first_of(&settings, &ENDPOINTS).is_some_and(|(_, url)| url.starts_with("http://"));
        Ok(S3Settings {
            builder: s3_trust::apply(builder, settings.get("AWS_CA_BUNDLE").map(Path::new), is_plain)?,
            has_credentials: settings.contains_key(KEY_ID) || settings.contains_key(WEB_IDENTITY),
            limits_whole_requests,
        })
    }
}

/// A secret that was made from a file ends with a line break, and a file from Windows has carriage returns.
fn settings_among(variables: impl Iterator<Item = (String, String)>) -> Settings {
    let trimmed = variables.map(|(name, value)| (name, value.trim().to_owned()));
    trimmed.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty()).collect()
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", cairn_common::syntax::escape_bytes(bytes))
}

fn first_of<'s>(settings: &'s Settings, names: &[&'static str]) -> Option<(&'static str, &'s str)> {
    names.iter().find_map(|name| Some((*name, settings.get(*name)?.as_str())))
}

fn read_profile(settings: &Settings, home: Option<&Path>) -> Result<Profile> {
    let chosen = first_of(settings, &PROFILES);
    let name = chosen.map_or("default", |(_, name)| name);
    let path_of = |variable: &str, file: &str| {
        settings.get(variable).map(PathBuf::from).or_else(|| Some(home?.join(".aws").join(file)))
    };
    let config = path_of("AWS_CONFIG_FILE", "config");
    let credentials = path_of("AWS_SHARED_CREDENTIALS_FILE", "credentials");
    let prefixed = format!("profile {name}");
    let places = [
        (if name == "default" { config.clone() } else { None }, name),
        (config, prefixed.as_str()),
        (credentials.clone(), name),
    ];
    let mut profile: Option<Profile> = None;
    for (path, section) in places {
        let Some(path) = path else { continue };
        match read_section(&path, section) {
            Ok(Some(keys)) => {
                let profile = profile.get_or_insert_default();
                // Keys in the file of credentials come before a process.
                let has_keys = Some(&path) == credentials.as_ref() && keys.contains_key("aws_access_key_id");
                profile.extend(keys);
                if has_keys {
                    profile.remove("credential_process");
                }
            }
            Err(error) if chosen.is_some() && error.kind() != io::ErrorKind::NotFound => {
                return Err(BackupError::from(error).at(path.display()));
            }
            // A service often may not read its home, and needs no profile.
            Ok(None) | Err(_) => {}
        }
    }
    if let Some((variable, _)) = chosen
        && profile.is_none()
        && !settings.contains_key(KEY_ID)
    {
        let text = format!("{variable} is {}, but no file has that profile", quoted(name.as_bytes()));
        return Err(BackupError::usage(text).and_line("see ~/.aws/config and ~/.aws/credentials"));
    }
    Ok(profile.unwrap_or_default())
}

fn read_section(path: &Path, section: &str) -> io::Result<Option<Profile>> {
    let mut parser = Ini::new_cs();
    // A secret may have `#` and `;` in it.
    parser.set_inline_comment_symbols(Some(&[]));
    let text = decode_text(&fs::read(path)?)?;
    let text = with_flat_keys(&text);
    let keys = parser.read(text).map_err(io::Error::other)?.remove(section);
    // The names of sections are case-sensitive, and those of keys are not.
    Ok(keys.map(|keys| keys.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect()))
}

/// A line that is indented below a key such as `s3 =` is no key of the profile itself. It gets the prefix `s3.`.
fn with_flat_keys(text: &str) -> String {
    let mut parent = None;
    let mut flat = String::new();
    for line in text.lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if content.is_empty() || content.starts_with(['#', ';']) {
            continue;
        }
        match parent {
            Some((parent_indent, key)) if indent > parent_indent => flat.extend([key, "."]),
            _ if content.starts_with('[') => parent = None,
            _ => parent = Some((indent, content.split(['=', ':']).next().unwrap_or_default().trim_end())),
        }
        flat.extend([content, "\n"]);
    }
    flat
}

/// Adds the settings that no environment variable sets.
fn add_profile(settings: &mut Settings, profile: &Profile) -> Result {
    let value = |key: &str| profile.get(key).cloned().flatten().filter(|value| !value.is_empty());
    let of_s3 = |key: &str| value(key).or_else(|| value(&format!("s3.{key}")));
    for name in ENDPOINT_VARIANTS.into_iter().chain([IGNORES_ENDPOINTS, METADATA_ENDPOINTS[0], METADATA_MODE])
    {
        if let Some(value) = of_s3(&name["AWS_".len()..].to_ascii_lowercase()) {
            settings.entry(name.to_owned()).or_insert(value);
        }
    }
    if let Some(url) = settings.get(METADATA_ENDPOINTS[0]).map(|url| url.trim_end_matches('/').to_owned()) {
        settings.entry(METADATA_ENDPOINTS[1].to_owned()).or_insert(url);
    }
    if value("services").is_some() && first_of(settings, &ENDPOINTS).is_none() {
        return Err(BackupError::usage(
            "the profile has the key services, which Cairn does not read: set AWS_ENDPOINT_URL_S3 to the endpoint of S3",
        ));
    }
    // The AWS CLI uses this endpoint for every service, so a token for a private server does not go to Amazon.
    if settings.contains_key(WEB_IDENTITY)
        && let Some(url) = settings.get(ENDPOINTS[1]).cloned().or_else(|| value("endpoint_url"))
    {
        settings.entry(STS_ENDPOINT.to_owned()).or_insert(url);
    }
    for (key, names) in
        [("region", &REGIONS[..]), ("endpoint_url", &ENDPOINTS), ("ca_bundle", &["AWS_CA_BUNDLE"])]
    {
        if first_of(settings, names).is_none() {
            settings.extend(of_s3(key).map(|value| (names[0].to_owned(), value)));
        }
    }
    // The AWS CLI prefers the role of a profile to a web identity, unless the profile has a web identity too.
    let assumes_role = value("role_arn").is_some() && value("web_identity_token_file").is_none();
    if settings.contains_key(KEY_ID) || (settings.contains_key(WEB_IDENTITY) && !assumes_role) {
        return Ok(());
    }
    for name in CREDENTIALS {
        settings.extend(value(&name.to_ascii_lowercase()).map(|value| (name.to_owned(), value)));
    }
    let other_kinds = ["role_arn", "credential_process", "sso_session", "sso_start_url", "login_session"];
    match other_kinds.into_iter().find(|key| value(key).is_some()) {
        Some(key) => Err(BackupError::usage(format!(
            "the profile gets its credentials by {key}, and Cairn reads only keys: set the variables that \
             `aws configure export-credentials --format env` prints"
        ))),
        None => Ok(()),
    }
}

fn is_true(settings: &Settings, name: &str) -> bool {
    settings.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Refuses the switches with which the AWS CLI would use another server or identity than `object_store`.
fn check_switches(settings: &Settings) -> Result {
    let endpoint = first_of(settings, &ENDPOINTS);
    if let Some((name, _)) = endpoint
        && is_true(settings, IGNORES_ENDPOINTS)
    {
        let text = format!("{IGNORES_ENDPOINTS} is true, and an endpoint is set: unset it, or {name}");
        return Err(BackupError::usage(text));
    }
    if let Some(name) = ENDPOINT_VARIANTS.into_iter().find(|name| is_true(settings, name))
        && endpoint.is_none()
    {
        let text =
            format!("{name} is true, which Cairn does not read: set AWS_ENDPOINT_URL_S3 to that endpoint");
        return Err(BackupError::usage(text));
    }
    let has_source =
        first_of(settings, &[KEY_ID, WEB_IDENTITY]).or(first_of(settings, &CONTAINER_CREDENTIALS));
    if is_true(settings, METADATA_DISABLED)
        && has_source.is_none()
        && !is_true(settings, "AWS_SKIP_SIGNATURE")
    {
        let text =
            format!("there are no credentials, and {METADATA_DISABLED} is true: set {KEY_ID} and its secret");
        return Err(BackupError::usage(text));
    }
    Ok(())
}

/// Refuses a source of credentials that `object_store` would pass over, only to take the machine's identity.
fn check_credential_source(settings: &Settings) -> Result {
    let has = |name: &str| settings.contains_key(name);
    let refuse = |present: &str, missing: &str| {
        Err(BackupError::usage(format!(
            "{present} is set, and Cairn reads it only with {missing}: set that too"
        )))
    };
    if has(KEY_ID) || is_true(settings, "AWS_SKIP_SIGNATURE") {
        return Ok(());
    }
    let [relative_uri, full_uri] = CONTAINER_CREDENTIALS;
    let needs = |present: &str, partner: &str| if has(partner) { Ok(()) } else { refuse(present, partner) };
    let wants_ipv6 = settings.get(METADATA_MODE).is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
    if has(WEB_IDENTITY) {
        needs(WEB_IDENTITY, "AWS_ROLE_ARN")
    } else if has(relative_uri) {
        Ok(())
    } else if has(full_uri) {
        needs(full_uri, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    } else if wants_ipv6 && first_of(settings, &METADATA_ENDPOINTS).is_none() {
        refuse(METADATA_MODE, METADATA_ENDPOINTS[0])
    } else {
        Ok(())
    }
}

fn check(settings: &Settings) -> Result {
    check_switches(settings)?;
    check_credential_source(settings)?;
    for (name, url) in first_of(settings, &ENDPOINTS).into_iter().chain(first_of(settings, &[STS_ENDPOINT])) {
        let has_scheme = url.starts_with("http://") || url.starts_with("https://");
        if !has_scheme || url.parse::<Uri>().is_err() || reqwest::Url::parse(url).is_err() {
            let url = quoted(url.as_bytes());
            return Err(BackupError::usage(format!(
                "{name} is {url}: write a URL such as https://HOST:PORT"
            )));
        }
    }
    if let Some((name, region)) = first_of(settings, &REGIONS)
        && !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    {
        let region = quoted(region.as_bytes());
        return Err(BackupError::usage(format!("{name} is {region}: write a region such as eu-west-1")));
    }
    let has_control = |name: &&str| settings.get(*name).is_some_and(|value| value.contains(char::is_control));
    match CREDENTIALS.into_iter().find(has_control) {
        Some(name) => Err(BackupError::usage(format!("{name} has a control character in it: copy it again"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "[default]\nregion = us-west-2\n[profile b]\nregion=eu-west-1\ns3 =\n  max_queue_size = 9\n\
                          [profile sso]\nsso_session = work\n";
    const KEYS: &str = "\u{feff}[b]\r\naws_access_key_id = id\r\naws_secret_access_key = a#b;c=\r\n";

    const OF_A_POD: [(&str, &str); 2] = [(WEB_IDENTITY, "token"), ("AWS_ROLE_ARN", "pod")];

    fn load(variables: &[(&str, &str)]) -> Result<Settings> {
        load_with(CONFIG, variables)
    }

    fn load_with(config: &str, variables: &[(&str, &str)]) -> Result<Settings> {
        let home = tempfile::tempdir().expect("a directory");
        fs::create_dir(home.path().join(".aws")).expect("it is ours");
        fs::write(home.path().join(".aws/config"), config).expect("it is ours");
        fs::write(home.path().join(".aws/credentials"), KEYS).expect("it is ours");
        let mut settings =
            settings_among(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        let profile = read_profile(&settings, Some(home.path()))?;
        add_profile(&mut settings, &profile)?;
        check(&settings).map(|()| settings)
    }

    #[test]
    fn a_profile_gives_what_the_variables_leave_open() {
        let of_profile = load(&[("AWS_PROFILE", "b")]).expect("it is there");
        assert_eq!(
            [&of_profile["AWS_REGION"], &of_profile["AWS_SECRET_ACCESS_KEY"]],
            ["eu-west-1", "a#b;c="]
        );
        let mixed =
            load(&[("AWS_PROFILE", "b"), (KEY_ID, "own\n"), ("AWS_DEFAULT_REGION", "r\r")]).expect("trimmed");
        assert_eq!([&mixed[KEY_ID], &mixed["AWS_DEFAULT_REGION"]], ["own", "r"]);
        assert!(!mixed.contains_key("AWS_SECRET_ACCESS_KEY") && !mixed.contains_key("AWS_REGION"));
        assert_eq!(load(&[]).expect("the default")["AWS_REGION"], "us-west-2");
    }

    #[test]
    fn a_profile_is_read_as_the_aws_cli_reads_it() {
        for config in [
            "[profile default]\naws_access_key_id = own",
            "[default]\nAWS_ACCESS_KEY_ID = own",
            "[default]\n  region = r\n  aws_access_key_id = own",
            "[default]\naws_access_key_id = own\nsts =\n  aws_access_key_id = nested",
        ] {
            assert_eq!(load_with(config, &[]).expect(config)[KEY_ID], "own", "{config}");
        }
    }

    #[test]
    fn an_endpoint_below_the_key_s3_counts() {
        let settings =
            load_with("[default]\ns3 =\n  endpoint_url = http://127.0.0.1:9", &[]).expect("a profile");
        assert_eq!(settings[ENDPOINTS[0]], "http://127.0.0.1:9");
    }

    #[test]
    fn the_token_of_a_web_identity_goes_where_the_aws_cli_sends_it() {
        const URL: &str = "https://127.0.0.1:9";
        for (config, variables, expected) in [
            ("", &[(ENDPOINTS[1], URL)][..], Some(URL)),
            ("[default]\nendpoint_url = https://127.0.0.1:9", &[], Some(URL)),
            ("", &[(ENDPOINTS[1], "https://127.0.0.1:8"), (STS_ENDPOINT, URL)], Some(URL)),
            ("", &[(ENDPOINTS[0], URL)], None),
        ] {
            let settings = load_with(config, &[variables, &OF_A_POD].concat()).expect("it can work");
            assert_eq!(settings.get(STS_ENDPOINT).map(String::as_str), expected, "{config} {variables:?}");
        }
    }

    #[test]
    fn the_metadata_service_is_where_the_aws_cli_looks_for_it() {
        let of_profile = load_with("[default]\nec2_metadata_service_endpoint = http://127.0.0.1:9/", &[]);
        let of_variable = load(&[(METADATA_ENDPOINTS[0], "http://127.0.0.1:9"), (METADATA_MODE, "IPv6")]);
        for settings in [of_profile, of_variable] {
            assert_eq!(settings.expect("it is read")[METADATA_ENDPOINTS[1]], "http://127.0.0.1:9");
        }
    }

    #[test]
    fn a_profile_that_leads_to_another_server_or_identity_is_refused() {
        for (config, variables, word) in [
            ("[default]\nrole_arn = arn", &[][..], "role_arn"),
            ("[default]\nrole_arn = arn", &OF_A_POD, "role_arn"),
            ("[default]\nservices = x\n[services x]\ns3 =\n  endpoint_url = http://a", &[], "services"),
            (
                "[default]\nendpoint_url = http://a\nignore_configured_endpoint_urls = true",
                &[],
                IGNORES_ENDPOINTS,
            ),
            ("", &[(METADATA_DISABLED, "True")], METADATA_DISABLED),
            ("[default]\nlogin_session = arn", &[], "login_session"),
            ("[default]\nec2_metadata_service_endpoint_mode = IPv6", &[], METADATA_MODE),
            ("", &[(WEB_IDENTITY, "token")], "AWS_ROLE_ARN"),
            ("", &[(CONTAINER_CREDENTIALS[1], "http://127.0.0.1:9")], CONTAINER_CREDENTIALS[1]),
        ] {
            let text = load_with(config, variables).expect_err(config).to_string();
            assert!(text.contains(word), "{text}");
        }
    }

    #[test]
    fn a_setting_that_cannot_work_is_refused_by_its_name() {
        for (name, value, word) in [
            ("AWS_PROFILE", "missing", "AWS_PROFILE"),
            ("AWS_PROFILE", "sso", "sso_session"),
            ("AWS_ENDPOINT_URL", "127.0.0.1:9000", "AWS_ENDPOINT_URL"),
            ("AWS_ENDPOINT_URL_S3", "http://a b", "AWS_ENDPOINT_URL_S3"),
            ("AWS_DEFAULT_PROFILE", "missing", "AWS_DEFAULT_PROFILE"),
            ("AWS_USE_FIPS_ENDPOINT", "true", "AWS_USE_FIPS_ENDPOINT"),
            ("AWS_REGION", "eu west", "AWS_REGION"),
            ("AWS_SESSION_TOKEN", "top\nsecret", "AWS_SESSION_TOKEN"),
        ] {
            let text = load(&[(name, value)]).expect_err(value).to_string();
            assert!(text.contains(word) && !text.contains("secret"), "{text}");
        }
    }
}
