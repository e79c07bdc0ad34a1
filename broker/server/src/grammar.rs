//! Tests that the commands of all resources use the same verbs.

use clap::Command;

use crate::cli::command;

fn find(path: &str) -> Command {
    path.split(' ').fold(command(), |parent, name| {
        let found = parent.find_subcommand(name).cloned();
        found.unwrap_or_else(|| panic!("no command {path}"))
    })
}

#[test]
fn every_resource_takes_the_verbs_that_apply() {
    for (nouns, verbs) in [
        ("stream,kv,topic", "ls info create update purge rm"),
        ("queue", "ls info create purge rm"),
        ("exchange", "ls info create rm"),
        (
            "policy,consumer,schema,user,role,account,quota",
            "ls info create update rm",
        ),
        ("revocation", "ls create rm"),
        ("group,connection,mqtt clients,mqtt retained", "ls info rm"),
    ] {
        for noun in nouns.split(',') {
            let command = find(noun);
            for verb in verbs.split(' ') {
                assert!(command.find_subcommand(verb).is_some(), "{noun} lacks {verb}");
            }
        }
    }
}

#[test]
fn a_synonym_of_a_shared_verb_is_at_most_an_alias() {
    const SYNONYMS: [&str; 8] = [
        "list", "show", "describe", "declare", "edit", "alter", "delete", "clear",
    ];
    let mut pending = vec![command()];
    while let Some(parent) = pending.pop() {
        for child in parent.get_subcommands() {
            let name = child.get_name();
            assert!(!SYNONYMS.contains(&name), "{} {name}", parent.get_name());
            pending.push(child.clone());
        }
    }
}

#[test]
fn earlier_verbs_are_aliases() {
    for (alias, verb) in [
        ("topic edit", "update"),
        ("topic alter", "update"),
        ("queue declare", "create"),
        ("queue delete", "rm"),
        ("exchange declare", "create"),
        ("exchange delete", "rm"),
    ] {
        assert_eq!(find(alias).get_name(), verb);
    }
}
