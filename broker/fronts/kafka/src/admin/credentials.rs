//! The SCRAM credentials of managed users.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use mainstem_auth::scram::{Mechanism, Verifier};
use mainstem_identity::model::{Access, NewHashes, User};
use mainstem_identity::{Change, Error, Rows};
use mainstem_topics::error::Refused;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlteredUser, CredentialUpsertion,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, DescribedCredential,
    DescribedUser,
};

use super::directory::{Outcome, error_fields};
use crate::connection::Context;

/// The supported SCRAM mechanisms, with their codes in Kafka's protocol.
const MECHANISMS: [(i8, Mechanism); 2] = [(1, Mechanism::Sha256), (2, Mechanism::Sha512)];
/// The SCRAM iteration counts that Kafka accepts.
const ITERATIONS: RangeInclusive<i32> = 4_096..=16_384;

/// A mechanism's code, and its new credential; `None` deletes it.
type Alteration<'a> = (i8, Option<&'a CredentialUpsertion>);

impl Context<'_> {
    pub(crate) fn describe_credentials(
        &self,
        request: DescribeUserScramCredentialsRequest,
    ) -> DescribeUserScramCredentialsResponse {
        let wanted: BTreeSet<_> = request
            .users
            .into_iter()
            .flatten()
            .map(|user| user.name)
            .collect();
        match self
            .admin()
            .and_then(|admin| admin.read(|rows| describe(rows, admin.account(), &wanted)))
        {
            Ok(users) => DescribeUserScramCredentialsResponse {
                users,
                ..DescribeUserScramCredentialsResponse::default()
            },
            Err(refused) => {
                let (error, error_message) = error_fields(Err(refused));
                DescribeUserScramCredentialsResponse {
                    error,
                    error_message,
                    ..DescribeUserScramCredentialsResponse::default()
                }
            }
        }
    }

    /// Sets and deletes SCRAM credentials. The changes to each user are applied atomically.
    pub(crate) async fn alter_credentials(
        &self,
        request: AlterUserScramCredentialsRequest,
    ) -> AlterUserScramCredentialsResponse {
        let mut by_user = BTreeMap::<&str, Vec<Alteration<'_>>>::new();
        for deletion in &request.deletions {
            by_user
                .entry(&deletion.name)
                .or_default()
                .push((deletion.mechanism, None));
        }
        for upsertion in &request.upsertions {
            by_user
                .entry(&upsertion.name)
                .or_default()
                .push((upsertion.mechanism, Some(upsertion)));
        }
        let mut users = Vec::new();
        for (name, alterations) in by_user {
            let (error, error_message) = error_fields(self.alter_user(name, &alterations).await);
            users.push(AlteredUser {
                name: name.to_owned(),
                error,
                error_message,
            });
        }
        AlterUserScramCredentialsResponse {
            throttle_ms: 0,
            users,
        }
    }

    async fn alter_user(&self, name: &str, alterations: &[Alteration<'_>]) -> Outcome {
        let admin = self.admin()?;
        let verifiers = to_verifiers(alterations)?;
        let plan = |rows: &Rows| {
            let mut user = rows
                .users
                .get(name)
                .cloned()
                .unwrap_or_else(|| new_user(admin.account()));
            if user.account != admin.account() {
                return Err(Error::Conflict(format!(
                    "user {name:?} belongs to another account"
                )));
            }
            let mut hashes = user.hashes.clone();
            for (mechanism, verifier) in &verifiers {
                set_credential(&mut hashes, *mechanism, verifier.as_ref())?;
            }
            if verifiers.iter().any(|(_, verifier)| verifier.is_none()) {
                NewHashes::Closing(hashes).apply(&mut user);
            } else {
                NewHashes::ForNewLogins(hashes).apply(&mut user);
            }
            Ok(vec![Change::User(
                name.to_owned(),
                Some(user).filter(|user| !is_empty(user)),
            )])
        };
        admin.change("user.credentials", name, plan).await
    }
}

/// Describes the SCRAM credentials of the `wanted` users or, if the set is empty, of all users in the account that have any.
fn describe(rows: &Rows, account: &str, wanted: &BTreeSet<String>) -> Vec<DescribedUser> {
    let describe_user = |name: &String| {
        let user = rows.users.get(name).filter(|user| user.account == account);
        let verifiers = user
            .iter()
            .flat_map(|user| &user.hashes)
            .filter_map(|hash| hash.parse::<Verifier>().ok());
        let credentials = verifiers.filter_map(|verifier| {
            Some(DescribedCredential {
                mechanism: MECHANISMS
                    .iter()
                    .find(|(_, mechanism)| *mechanism == verifier.mechanism)?
                    .0,
                iterations: verifier.iterations as i32,
            })
        });
        let mut described = DescribedUser {
            name: name.clone(),
            credentials: credentials.collect(),
            ..DescribedUser::default()
        };
        if described.credentials.is_empty() {
            described.error = ErrorCode::RESOURCE_NOT_FOUND;
            described.error_message = Some("no managed user of this name has a SCRAM credential".to_owned());
        }
        described
    };
    if wanted.is_empty() {
        rows.users
            .keys()
            .map(describe_user)
            .filter(|user| user.error.is_none())
            .collect()
    } else {
        wanted.iter().map(describe_user).collect()
    }
}

fn to_verifiers(alterations: &[Alteration<'_>]) -> Result<Vec<(Mechanism, Option<Verifier>)>, Refused> {
    let mut verifiers: Vec<(Mechanism, _)> = Vec::new();
    for (code, upsertion) in alterations {
        let known = MECHANISMS.into_iter().find(|(known, _)| known == code);
        let (_, mechanism) = known.ok_or_else(|| {
            (
                ErrorCode::UNSUPPORTED_SASL_MECHANISM,
                "unknown SCRAM mechanism".to_owned(),
            )
        })?;
        if verifiers.iter().any(|(earlier, _)| *earlier == mechanism) {
            let reason = "a credential cannot be altered twice in the same request";
            return Err((ErrorCode::DUPLICATE_RESOURCE, reason.to_owned()));
        }
        let verifier = upsertion
            .map(|upsertion| to_verifier(mechanism, upsertion))
            .transpose();
        verifiers.push((
            mechanism,
            verifier.map_err(|reason| (ErrorCode::UNACCEPTABLE_CREDENTIAL, reason))?,
        ));
    }
    Ok(verifiers)
}

fn to_verifier(mechanism: Mechanism, upsertion: &CredentialUpsertion) -> Result<Verifier, String> {
    if !ITERATIONS.contains(&upsertion.iterations) {
        return Err(format!(
            "iterations must be between {} and {}",
            ITERATIONS.start(),
            ITERATIONS.end()
        ));
    }
    let salt = upsertion.salt.to_vec();
    Verifier::from_salted_password(
        mechanism,
        &upsertion.salted_password,
        salt,
        upsertion.iterations as u32,
    )
    .ok_or_else(|| "the salt or the salted password has an invalid length".to_owned())
}

/// Sets or deletes a SCRAM credential. A new credential goes first in `hashes`, so that it also verifies plain passwords.
/// Non-SCRAM hashes are removed, because they would become valid again when the credential is deleted.
fn set_credential(
    hashes: &mut Vec<String>,
    mechanism: Mechanism,
    verifier: Option<&Verifier>,
) -> Result<(), Error> {
    let mechanism_of = |hash: &String| hash.parse::<Verifier>().ok().map(|verifier| verifier.mechanism);
    if let Some(verifier) = verifier {
        hashes.retain(|hash| mechanism_of(hash).is_some_and(|other| other != mechanism));
        hashes.insert(0, verifier.to_string());
    } else if hashes.iter().any(|hash| mechanism_of(hash) == Some(mechanism)) {
        hashes.retain(|hash| mechanism_of(hash) != Some(mechanism));
    } else {
        return Err(Error::NotFound(format!(
            "the user has no {} credential",
            mechanism.name()
        )));
    }
    Ok(())
}

fn new_user(account: &str) -> User {
    User {
        account: account.to_owned(),
        ..User::default()
    }
}

/// Whether the user's record has only default values. As in Kafka, ACLs and quotas exist independently of the record.
fn is_empty(user: &User) -> bool {
    let mut user = user.clone();
    user.access
        .retain(|account, access| *account != user.account || *access != Access::default());
    user == new_user(&user.account)
}
