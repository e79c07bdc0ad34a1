use super::{FakeSource, node_at, parse, parse_with};

#[track_caller]
fn assert_position(text: &str, path: &[&str], position: &str) {
    assert_eq!(
        node_at(&parse(text), path).at.to_string(),
        format!("a.conf:{position}"),
        "{path:?} in {text:?}"
    );
}

#[test]
fn map_value_has_the_position_of_its_key() {
    assert_position("foo = 1", &["foo"], "1:0");
    assert_position(
        "\nfoo = {\n  ip = '127.0.0.1' # the IP\n  port= 4242\n}",
        &["foo"],
        "2:1",
    );
    assert_position(
        "\nfoo = {\n  ip = '127.0.0.1' # the IP\n  port= 4242\n}",
        &["foo", "port"],
        "4:3",
    );
    assert_position("foo = {ip='127.0.0.1', port = 4242}", &["foo", "port"], "1:23");
    assert_position("\"foo\" : 123", &["foo"], "1:1");
    assert_position("{\n  \"a\": 1,\n  \"b\": 2 }", &["b"], "3:4");
}

#[test]
fn array_element_has_its_own_position_and_a_map_that_of_its_end() {
    assert_position("foo = [1, 2, 3, 'bar']", &["foo", "3"], "1:17");
    assert_position(
        "foo = [\n {user: a}\n {user: b,\n  pass: c}\n]",
        &["foo", "0"],
        "2:11",
    );
    assert_position(
        "foo = [\n {user: a}\n {user: b,\n  pass: c}\n]",
        &["foo", "1"],
        "4:11",
    );
}

#[test]
fn variables_are_positioned_at_their_use_and_includes_in_their_file() {
    let source = FakeSource::files(&[("inc/p.conf", "# passwords\nA: x\nB: y\n")]);
    let map = parse_with(
        "authorization {\n  include \"inc/p.conf\"\n  C: z\n  l = [$A]\n  u = $B\n}",
        &source,
    )
    .unwrap();
    let position = |path: &[&str]| node_at(&map, path).at.to_string();
    assert_eq!(position(&["authorization", "A"]), "inc/p.conf:2:1");
    assert_eq!(position(&["authorization", "B"]), "inc/p.conf:3:1");
    assert_eq!(position(&["authorization", "C"]), "a.conf:3:3");
    assert_eq!(position(&["authorization", "l", "0"]), "a.conf:4:9");
    assert_eq!(position(&["authorization", "u"]), "a.conf:5:3");
}
