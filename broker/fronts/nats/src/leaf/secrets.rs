//! The credentials and certificates of a remote. Their files are read for each attempt.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_net::tls::{ClientConfig, client_config};
use nkeys::KeyPair;

use super::config::{RemoteConfig, RemoteTls, Secret};
use super::hello::LoginFields;
use super::url::RemoteUrl;

/// A remote's credentials, other than those in its URLs. Unset fields are empty.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Secrets {
    password: String,
    jwt: String,
    seed: String,
}

fn text(secret: Option<&Secret>) -> String {
    secret.map(|secret| secret.0.clone()).unwrap_or_default()
}

fn read(what: &str, path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path)
        .map_err(|error| format!("cannot read the {what} file {}: {error}", path.display()))
}

/// The JWT and the seed of a `.creds` file: the lines after its first two `BEGIN` lines.
fn split_credentials(file: &str) -> Option<(String, String)> {
    let mut lines = file.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut next = || {
        lines.find(|line| line.starts_with("---") && line.contains("BEGIN"))?;
        lines.next().map(str::to_owned)
    };
    Some((next()?, next()?))
}

impl Secrets {
    pub(super) fn load(config: &RemoteConfig) -> Result<Self, String> {
        let password = match &config.password_file {
            Some(path) => read("password", path)?.trim_end_matches(['\r', '\n']).to_owned(),
            None => text(config.password.as_ref()),
        };
        let (jwt, seed) = match &config.credentials_file {
            Some(path) => split_credentials(&read("credentials", path)?)
                .ok_or_else(|| format!("the credentials file {} has no JWT and seed", path.display()))?,
            None => (String::new(), text(config.nkey_seed.as_ref())),
        };
        let secrets = Self { password, jwt, seed };
        secrets.key()?;
        Ok(secrets)
    }

    fn key(&self) -> Result<Option<KeyPair>, String> {
        let key = (!self.seed.is_empty()).then(|| KeyPair::from_seed(&self.seed));
        key.transpose()
            .map_err(|_| "the nkey seed is malformed".to_owned())
    }

    /// Builds the credential fields of CONNECT.
    pub(super) fn login(
        &self,
        config: &RemoteConfig,
        url: &RemoteUrl,
        nonce: &str,
    ) -> Result<LoginFields, String> {
        let mut login = LoginFields {
            jwt: self.jwt.clone(),
            auth_token: text(config.token.as_ref()),
            ..LoginFields::default()
        };
        // As in nats-server, the credentials in one of a remote's URLs also apply to its other URLs.
        let of_urls = [url]
            .into_iter()
            .chain(&config.urls)
            .find(|url| url.user.is_some());
        match of_urls.filter(|_| url.user.is_some() || config.user.is_none()) {
            Some(url) => {
                login.user = text(url.user.as_ref());
                login.pass = text(url.password.as_ref());
                if url.password.is_none() && self.password.is_empty() {
                    login.auth_token.clone_from(&login.user);
                }
            }
            None => login.user = config.user.clone().unwrap_or_default(),
        }
        if login.pass.is_empty() {
            login.pass.clone_from(&self.password);
        }
        if let Some(key) = self.key()? {
            // A hub must not get a JWT or JSON document signed by passing it off as a nonce.
            if nonce.starts_with(['{', '"']) || nonce.contains('.') {
                return Err("the hub's nonce is not a random value".to_owned());
            }
            let signature = key.sign(nonce.as_bytes()).map_err(|error| error.to_string())?;
            login.sig = URL_SAFE_NO_PAD.encode(signature);
            if self.jwt.is_empty() {
                login.nkey = key.public_key();
            }
        }
        Ok(login)
    }
}

impl RemoteTls {
    pub(super) fn load(&self) -> Result<Arc<ClientConfig>, String> {
        let identity = self.cert_file.as_deref().zip(self.key_file.as_deref());
        client_config(self.ca_file.as_deref(), identity).map_err(|error| error.to_string())
    }
}

impl RemoteConfig {
    /// Checks that the remote's credential and certificate files can be loaded.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn check_files(&self) -> Result<(), String> {
        Secrets::load(self)?;
        self.tls.iter().try_for_each(|tls| tls.load().map(drop))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_url_without_credentials_gets_those_of_the_remote() {
        let login = |urls: &[&str], user: Option<&str>| {
            let config = RemoteConfig {
                urls: urls.iter().map(|url| url.parse().unwrap()).collect(),
                user: user.map(str::to_owned),
                password: user.map(|_| Secret("own".to_owned())),
                ..RemoteConfig::default()
            };
            let secrets = Secrets::load(&config).unwrap();
            let login = secrets.login(&config, &config.urls[0], "").unwrap();
            [login.user, login.pass, login.auth_token].join(",")
        };
        assert_eq!(login(&["u:p@a"], Some("me")), "u,p,");
        assert_eq!(login(&["a", "u:p@b"], Some("me")), "me,own,");
        assert_eq!(login(&["a", "u:p@b"], None), "u,p,");
        assert_eq!(login(&["token@a"], None), "token,,token");
    }

    #[test]
    fn only_a_nonce_is_signed() {
        let config = RemoteConfig {
            nkey_seed: Some(Secret(KeyPair::new_user().seed().unwrap())),
            ..RemoteConfig::default()
        };
        let secrets = Secrets::load(&config).unwrap();
        let signs = |nonce| secrets.login(&config, &"a".parse().unwrap(), nonce).is_ok();
        assert!(signs("dGhpcyBpcy_h-w") && !signs("eyJ0.eyJ1") && !signs("{}"));
    }
}
