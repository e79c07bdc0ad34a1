//! Fuzzes selectors: any text gives a selector or an error whose position is within the text, and evaluation never panics.
//!
//! The first line is the value of every header except `none`, which is missing. The rest is the selector.

#![no_main]

use libfuzzer_sys::fuzz_target;
use mainstem_selector::Selector;

fuzz_target!(|data: &str| {
    let Some((value, text)) = data.split_once('\n') else {
        return;
    };
    let selects = |text: &str| {
        let selector = Selector::parse(text)?;
        Ok(selector.matches(|name| (name != "none").then_some(value)))
    };
    match selects(text) {
        Ok(is_selected) => {
            // A selector and its negation never both match. The negation may exceed the nesting limit.
            let is_opposite_selected = selects(&format!("NOT ({text})")).unwrap_or(false);
            assert!(!(is_selected && is_opposite_selected));
        }
        Err::<_, mainstem_selector::SelectorError>(error) => {
            assert!((1..=text.chars().count() + 1).contains(&error.position));
        }
    }
});
