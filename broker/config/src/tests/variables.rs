//! Tests of `${NAME}` references to environment variables.

use super::{Sources, load, load_with};
use crate::{Setting, effective_yaml};

fn sources_with_env(environment: &[(&str, &str)]) -> Sources {
    Sources {
        environment: environment
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        ..Sources::default()
    }
}

#[test]
fn a_reference_loads_like_the_value_that_it_names() {
    let sources = sources_with_env(&[
        ("MAINSTEM_A", "s3: #cret"),
        ("MAINSTEM_B", "4333"),
        ("MAINSTEM_C", "https://a.test,https://b.test"),
    ]);
    let expanded = load_with(
        "auth:\n  users:\n    - name: app\n      password: ${MAINSTEM_A}\n\
         nats:\n  port: '${MAINSTEM_B}'\n  websocket:\n    allowed_origins: ${MAINSTEM_C}\n",
        sources,
    )
    .unwrap();
    let literal = load(
        "auth: {users: [{name: app, password: 's3: #cret'}]}\n\
         nats: {port: 4333, websocket: {allowed_origins: ['https://a.test', 'https://b.test']}}\n",
    )
    .unwrap();
    assert_eq!(effective_yaml(&expanded), effective_yaml(&literal));
    assert_eq!(expanded.warnings, literal.warnings);
}

#[test]
fn an_unset_variable_is_an_error_in_every_source() {
    let problem = "the environment variable NO_SUCH_VARIABLE is not set";
    assert_eq!(
        load("auth:\n  users:\n    - name: app\n      password: ${NO_SUCH_VARIABLE}\n").unwrap_err(),
        [format!("m.yaml:4:17: auth.users[0].password: {problem}")]
    );
    let flag = Sources {
        flags: vec![Setting {
            flag: "--set".to_owned(),
            key: "auth.token".to_owned(),
            text: "${NO_SUCH_VARIABLE}".to_owned(),
        }],
        ..Sources::default()
    };
    for sources in [
        flag,
        sources_with_env(&[("MAINSTEM_AUTH_TOKEN", "${NO_SUCH_VARIABLE}")]),
    ] {
        let lines = load_with("", sources).unwrap_err().lines;
        assert!(lines.len() == 1 && lines[0].ends_with(problem), "{lines:?}");
    }
}

#[test]
fn a_variable_cannot_turn_authentication_off() {
    let token = |value| {
        load_with(
            "auth:\n  token: ${MAINSTEM_A}\n",
            sources_with_env(&[("MAINSTEM_A", value)]),
        )
    };
    assert!(token("").is_err());
    assert!(token("null").unwrap().auth.token.is_some());
}

#[test]
fn other_values_with_a_dollar_sign_stay_text() {
    for text in [
        "$NAME", "a${NAME}", "${NAME}b", "$${NAME}", "${}", "${1A}", "${A:-b}",
    ] {
        let options = load(&format!("server_name: '{text}'\n")).unwrap();
        assert!(effective_yaml(&options).contains(&format!("server_name: \"{text}\"")));
    }
}
