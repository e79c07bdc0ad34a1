//! Answers whether a user may do something.
//!
//! The decision comes from the functions that the frontends use. The user's rules are then searched only to explain it.

use mainstem_auth::{Actor, Authenticator};
use mainstem_core::auth::{Principal, Role, Side, WildcardScope};
use mainstem_core::{address, subject};
use mainstem_exchanges::{Destination, Link};
use mainstem_identity::Rows;
use mainstem_identity::model::{Permissions, Rules};
use mainstem_mqtt_store::subscription::{Options, Subjects};
use mainstem_queues::{QueueDeclaration, permissions, topics};
use mainstem_topics::Operation;

use super::roles;
use crate::model::{AccessAction as Action, AccessAnswer, AccessQuestion, AccessResource as Resource};
use crate::{Kind, Result, Service};

const MAX_NAME_BYTES: usize = 4_096;

/// The result of an access check, and the permissions that the action needs.
struct Decision {
    is_allowed: bool,
    needs: Vec<Requirement>,
}

/// One permission that an action needs.
struct Requirement {
    side: Side,
    /// The subject filter, or the name of the Kafka group or transactional ID, that the permission must cover.
    target: String,
}

impl Requirement {
    fn new(side: Side, target: impl AsRef<[u8]>) -> Self {
        let target = String::from_utf8_lossy(target.as_ref()).into_owned();
        Self { side, target }
    }

    /// Whether the required permission is to subscribe, and a deny rule matches at least one of the filter's subjects.
    fn overlaps_denial(&self, principal: &Principal) -> bool {
        self.side == Side::Subscribe && principal.denies_any(self.target.as_bytes(), WildcardScope::All)
    }
}

impl Decision {
    fn new(is_allowed: bool, side: Side, target: impl AsRef<[u8]>) -> Self {
        Self {
            is_allowed,
            needs: vec![Requirement::new(side, target)],
        }
    }

    /// The decision on declaring a queue or exchange, which needs permission to configure, and either to publish or to
    /// subscribe.
    fn to_declare(is_allowed: bool, subject: &str) -> Self {
        let sides = [Side::Configure, Side::Publish, Side::Subscribe];
        Self {
            is_allowed,
            needs: sides.map(|side| Requirement::new(side, subject)).into(),
        }
    }
}

impl Service {
    /// Reports whether a user of the actor's account may perform an action, and why.
    pub fn check_access(&self, actor: &Actor, question: &AccessQuestion) -> Result<AccessAnswer> {
        actor.require(Role::Administrator)?;
        let configured = self.access.users();
        let account = &actor.account().name;
        let user = &question.user;
        let is_token_user =
            configured.configured_user(user).is_none() && configured.issuer_of(user).is_some();
        if !is_token_user && !question.roles.is_empty() {
            return Err(Kind::Invalid.with("roles can be given only for a token's user: ISSUER:NAME"));
        }
        let principal = if is_token_user {
            configured.token_user_principal(user, account, question.roles.clone())
        } else {
            let found = self.access.owner_principal(user, actor.account(), None);
            found.ok_or_else(|| format!("account {account:?} has no such user"))
        };
        let principal = match &question.client_id {
            Some(id) => principal.and_then(|found| {
                self.access
                    .with_client_id(found, id)
                    .map_err(|error| error.to_string())
            }),
            None => principal,
        };
        let (allowed, reason) = match principal {
            Ok(principal) => {
                let decision = self.decide(&principal, question)?;
                let grants = self
                    .directory
                    .read(|rows| grants_of(&configured, rows, account, question));
                (decision.is_allowed, explain(&principal, &decision, &grants))
            }
            Err(reason) => (false, format!("user {user:?} cannot log in: {reason}")),
        };
        Ok(AccessAnswer {
            allowed,
            reason,
            account: account.clone(),
        })
    }

    fn decide(&self, principal: &Principal, question: &AccessQuestion) -> Result<Decision> {
        let name = &question.name;
        let key = question.routing_key.as_deref();
        if name.len().max(key.map_or(0, str::len)) > MAX_NAME_BYTES
            || (name.is_empty() && question.resource != Resource::Exchange)
        {
            return Err(Kind::Invalid.with(format!("a name must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        if key.is_some() && question.resource != Resource::Exchange {
            return Err(Kind::Invalid.with("routing_key applies only to an exchange"));
        }
        let action = || {
            question
                .action
                .ok_or_else(|| Kind::Invalid.with("action is missing"))
        };
        match question.resource {
            Resource::Subject => on_subject(principal, action()?, name),
            Resource::Queue => Ok(on_queue(principal, action()?, name)),
            Resource::Exchange => on_exchange(principal, action()?, name, key),
            Resource::Topic => self.on_topic(principal, action()?, name),
            Resource::MqttTopic => on_mqtt_topic(principal, action()?, name),
            Resource::Group => Ok(Decision::new(principal.may_use_group(name), Side::Group, name)),
            Resource::TransactionalId => Ok(Decision::new(
                principal.may_use_transactional_id(name),
                Side::TransactionalId,
                name,
            )),
        }
    }

    /// Checks access to a Kafka topic. A topic that does not exist is checked by its default subject, and
    /// `configure` then means creating it.
    fn on_topic(&self, principal: &Principal, action: Action, name: &str) -> Result<Decision> {
        if !mainstem_topics::is_valid_name(name) {
            return Err(Kind::Invalid.with(format!("{name:?} is not a valid topic name")));
        }
        let store = self.store()?;
        let scope = store.topics.scope(principal);
        let mut own = Vec::new();
        address::dotted_to_subject(name.as_bytes(), &mut own);
        Ok(match (scope.topic(name), action) {
            (None, Action::Publish) => Decision::new(principal.may_publish(&own), Side::Publish, own),
            (None, Action::Subscribe) => Decision::new(principal.may_receive(&own), Side::Subscribe, own),
            (None, Action::Configure) => Decision::new(scope.may_create(name), Side::Publish, own),
            (Some(topic), Action::Publish) => Decision::new(
                topic.may_write(principal),
                Side::Publish,
                topic.subject().unwrap_or(own),
            ),
            (Some(topic), Action::Subscribe) => {
                let mut decision = Decision::new(topic.may_read(principal), Side::Subscribe, own);
                let captured = topic.config.subjects.iter();
                decision.needs.splice(
                    ..0,
                    captured.map(|filter| Requirement::new(Side::Subscribe, filter.as_bytes())),
                );
                decision
            }
            (Some(topic), Action::Configure) => {
                let stream = &topic.config.name;
                let is_allowed = scope.may_administer(Operation::Update, stream);
                Decision::new(
                    is_allowed,
                    Side::Publish,
                    format!("$JS.API.STREAM.UPDATE.{stream}"),
                )
            }
        })
    }
}

fn on_subject(principal: &Principal, action: Action, name: &str) -> Result<Decision> {
    let filter = name.as_bytes();
    if !subject::is_valid_filter(filter) || (action == Action::Publish && !subject::is_literal(filter)) {
        return Err(Kind::Invalid.with(format!("{name:?} is not a valid subject for this action")));
    }
    let side = match action {
        Action::Publish => Side::Publish,
        Action::Subscribe => Side::Subscribe,
        Action::Configure => Side::Configure,
    };
    Ok(Decision::new(holds(principal, side, name), side, name))
}

fn on_queue(principal: &Principal, action: Action, name: &str) -> Decision {
    let subject = mainstem_queues::subject_of(name);
    match action {
        Action::Publish => Decision::new(
            permissions::publish(principal, "", name.as_bytes()).is_ok(),
            Side::Publish,
            subject,
        ),
        Action::Subscribe => Decision::new(
            permissions::read_queue(principal, name).is_ok(),
            Side::Subscribe,
            subject,
        ),
        Action::Configure => {
            let declared = permissions::declare_queue(principal, &QueueDeclaration::named(name));
            Decision::to_declare(declared.is_ok(), &subject)
        }
    }
}

/// Checks access to an AMQP exchange. `subscribe` means creating a binding from the exchange.
fn on_exchange(principal: &Principal, action: Action, name: &str, key: Option<&str>) -> Result<Decision> {
    let subject = mainstem_queues::subject_of_exchange(name);
    let is_topics = name == topics::EXCHANGE;
    match (action, key) {
        (Action::Publish, Some(queue)) if name.is_empty() => Ok(on_queue(principal, action, queue)),
        _ if name.is_empty() => Err(Kind::Invalid
            .with("the default exchange only takes messages, with a queue's name as routing_key")),
        (Action::Publish, None) if is_topics => {
            Err(Kind::Invalid.with(format!("exchange {name:?} needs a routing_key")))
        }
        (Action::Publish, key) => {
            let key = key.unwrap_or_default().as_bytes();
            let target = if is_topics {
                topics::subject_of(key)
            } else {
                subject.into_bytes()
            };
            Ok(Decision::new(
                permissions::publish(principal, name, key).is_ok(),
                Side::Publish,
                target,
            ))
        }
        (Action::Subscribe, key) => {
            let key = key.unwrap_or("#").as_bytes();
            let link = Link {
                source: name,
                // The default exchange needs no permission as a destination, so only the binding's source is checked.
                destination: Destination::Exchange(""),
                key: Some(key),
            };
            let filters = if is_topics {
                topics::filters_of(key)
            } else {
                vec![subject.into_bytes()]
            };
            Ok(Decision {
                is_allowed: permissions::bind(principal, link).is_ok(),
                needs: Vec::from_iter(
                    filters
                        .iter()
                        .map(|filter| Requirement::new(Side::Subscribe, filter)),
                ),
            })
        }
        (Action::Configure, _) => Ok(Decision::to_declare(
            permissions::declare_exchange(principal, name, None).is_ok(),
            &subject,
        )),
    }
}

fn on_mqtt_topic(principal: &Principal, action: Action, name: &str) -> Result<Decision> {
    let filters = Subjects::parse(name, subject::MAX_TOKENS).map(|subjects| subjects.filters);
    let filter = filters.and_then(|filters| filters.into_iter().next());
    match (action, filter.filter(|filter| subject::is_valid_filter(filter))) {
        (Action::Publish, Some(_)) if !name.contains(['+', '#']) => {
            let mut subject = Vec::new();
            address::to_subject(name.as_bytes(), &mut subject);
            let is_allowed =
                principal.may_publish(&subject) && !mainstem_mqtt_store::publish::is_reserved(&subject);
            Ok(Decision::new(is_allowed, Side::Publish, subject))
        }
        (Action::Subscribe, Some(filter)) => {
            let is_allowed = Options::default().authorize(principal, name).is_some();
            Ok(Decision::new(is_allowed, Side::Subscribe, filter))
        }
        (Action::Configure, _) => Err(Kind::Invalid.with("an MQTT topic cannot be configured")),
        _ => Err(Kind::Invalid.with(format!("{name:?} is not a valid MQTT topic for this action"))),
    }
}

fn holds(principal: &Principal, side: Side, target: &str) -> bool {
    match side {
        Side::Publish => principal.may_publish(target.as_bytes()),
        Side::Subscribe => principal.may_receive(target.as_bytes()),
        Side::Configure => principal.may_configure(target.as_bytes()),
        Side::Group => principal.may_use_group(target),
        Side::TransactionalId => principal.may_use_transactional_id(target),
    }
}

/// One source of a user's permissions: a role, or the user's own settings.
struct Grant {
    /// How the access check's explanation names this source of permissions, such as `role "reader"`.
    label: String,
    /// The granted permissions, or `None` for full access.
    permissions: Option<Permissions>,
}

/// A user's grants in one account, except for RabbitMQ's permissions and Kafka's ACLs, which are not lists of subjects.
fn grants_of(
    configured: &Authenticator,
    rows: &Rows,
    account: &str,
    question: &AccessQuestion,
) -> Vec<Grant> {
    let own = |permissions| Grant {
        label: "the user".to_owned(),
        permissions,
    };
    let of_role = |name: &String| {
        Some(Grant {
            label: format!("role {name:?}"),
            permissions: roles::describe(configured, rows, account, name)?.permissions,
        })
    };
    if let Some(user) = configured.configured_user(&question.user) {
        let granted = user.grants().filter(|grant| grant.account == account);
        return granted
            .map(|grant| own(grant.permissions.map(|rules| rules.as_ref().into())))
            .collect();
    }
    if let Some(issuer) = configured.issuer_of(&question.user) {
        if issuer.role_mappings.is_empty() {
            return question.roles.iter().filter_map(of_role).collect();
        }
        let mappings = issuer
            .role_mappings
            .iter()
            .filter(|mapping| question.roles.contains(&mapping.value));
        return mappings
            .map(|mapping| &mapping.role)
            .filter_map(of_role)
            .collect();
    }
    let access = rows
        .users
        .get(&question.user)
        .and_then(|user| user.access.get(account));
    let access = access.cloned().unwrap_or_default();
    let mut grants = Vec::from_iter(access.full_access.then(|| own(None)));
    grants.extend(access.permissions.map(|permissions| own(Some(*permissions))));
    grants.extend(access.roles.iter().filter_map(of_role));
    grants
}

fn explain(principal: &Principal, decision: &Decision, grants: &[Grant]) -> String {
    // Find the needed permission that decided the outcome.
    let needs = &decision.needs;
    let decisive = needs
        .iter()
        .find(|need| holds(principal, need.side, &need.target) == decision.is_allowed);
    // A binding or a topic is also refused if a deny rule matches only some of its subjects.
    let Some(need) = decisive.or_else(|| needs.iter().find(|need| need.overlaps_denial(principal))) else {
        let reason = if decision.is_allowed {
            "a Kafka ACL or a RabbitMQ permission allows it"
        } else {
            "the subject's permissions are not enough: the name is reserved, or it gives access to other subjects"
        };
        return reason.to_owned();
    };
    let Requirement { side, target } = need;
    let (what, rules_of) = describe_side(*side);
    let is_name = matches!(side, Side::Group | Side::TransactionalId);
    let matches = |rule: &&String| {
        let rule = rule.replace("%u", principal.name());
        if is_name {
            rule.strip_suffix('*')
                .map_or(rule == *target, |prefix| target.starts_with(prefix))
        } else if decision.is_allowed {
            subject::is_subset(target.as_bytes(), rule.as_bytes())
        } else {
            subject::collide(target.as_bytes(), rule.as_bytes())
        }
    };
    // Look for a rule of the user or its roles that allows or denies the target.
    let by_grant = |grant: &Grant| {
        let label = &grant.label;
        match (grant.permissions.as_ref().map(rules_of), decision.is_allowed) {
            (None, true) => Some(format!("{label} has full access")),
            (
                Some(Rules {
                    allow: Some(allow), ..
                }),
                true,
            ) => {
                let rule = allow.iter().find(matches)?;
                Some(format!(
                    "{what} {target:?} is allowed by the rule {rule:?} of {label}"
                ))
            }
            (Some(_), true) if *side == Side::Configure || is_name => {
                Some(format!("{what} {target:?} is not restricted by {label}"))
            }
            (Some(rules), false) => {
                let rule = rules.deny.iter().find(matches)?;
                Some(format!(
                    "{what} {target:?} is denied by the rule {rule:?} of {label}"
                ))
            }
            _ => None,
        }
    };
    // Prepare fallback explanations, such as a reserved subject, in case no allow or deny rule explains the decision.
    let is_reserved = match side {
        Side::Publish => subject::is_reserved(target.as_bytes()),
        _ => !is_name && subject::is_internal(target.as_bytes()),
    };
    let is_denied = match side {
        Side::Publish => principal.denies_publish(target.as_bytes()),
        _ => need.overlaps_denial(principal),
    };
    match grants.iter().find_map(by_grant) {
        _ if is_reserved && !decision.is_allowed => format!("{target:?} is reserved for the broker"),
        Some(reason) => reason,
        None if principal.user().is_none() => "the broker has no users, and allows everything".to_owned(),
        None if decision.is_allowed && !principal.is_restricted() => "the user has full access".to_owned(),
        None if decision.is_allowed => {
            format!("{what} {target:?} is allowed by a Kafka ACL, a RabbitMQ permission or a rule with %c")
        }
        None if is_denied => format!("{what} {target:?} is denied by a Kafka ACL or a rule with %c"),
        None => format!("{what} {target:?} is not allowed by any rule"),
    }
}

fn describe_side(side: Side) -> (&'static str, fn(&Permissions) -> &Rules) {
    match side {
        Side::Publish => ("publishing to", |permissions| &permissions.publish),
        Side::Subscribe => ("subscribing to", |permissions| &permissions.subscribe),
        Side::Configure => ("configuring", |permissions| &permissions.configure),
        Side::Group => ("using the group", |permissions| &permissions.groups),
        Side::TransactionalId => ("using the transactional ID", |permissions| {
            &permissions.transactional_ids
        }),
    }
}
