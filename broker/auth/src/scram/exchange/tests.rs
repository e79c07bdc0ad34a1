//! Tests with the example of RFC 7677, and with a client that follows RFC 5802.

use proptest::prelude::*;

use super::super::Mechanism;
use super::*;

/// Plays the client. Returns its final message for a challenge, and the server's expected reply.
fn prove(
    mechanism: Mechanism,
    password: &str,
    header: &str,
    bare: &str,
    challenge: &str,
    nonce_prefix: &str,
) -> (String, String) {
    let fields: Vec<&str> = challenge.splitn(3, ',').map(|field| &field[2..]).collect();
    let salt = STANDARD.decode(fields[1]).unwrap();
    let iterations = fields[2].parse().unwrap();
    let salted = mechanism.stretch(password, &salt, iterations);
    let client_key = mechanism.hmac(&salted, b"Client Key");
    let without_proof = format!("c={},r={nonce_prefix}{}", STANDARD.encode(header), fields[0]);
    let auth_message = format!("{bare},{challenge},{without_proof}");
    let signature = mechanism.hmac(&mechanism.hash(&client_key), auth_message.as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let server_key = mechanism.hmac(&salted, b"Server Key");
    let expected = format!(
        "v={}",
        STANDARD.encode(mechanism.hmac(&server_key, auth_message.as_bytes()))
    );
    (format!("{without_proof},p={}", STANDARD.encode(proof)), expected)
}

#[test]
fn the_example_of_rfc_7677() {
    let opening = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
    assert_eq!(opening.user, "user");
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let (exchange, challenge) = Exchange::begin(opening, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", &salt, 4_096);
    assert_eq!(
        challenge,
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    );
    let verifier = Verifier::derive(Mechanism::Sha256, "pencil", salt, 4_096);
    let answer = exchange.finish(
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
          p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        &verifier,
    );
    assert_eq!(answer.unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
}

#[test]
fn invalid_first_messages_are_refused() {
    for (message, wanted) in [
        ("", ScramError::Malformed("missing GS2 header")),
        ("n,,", ScramError::Malformed("no user name")),
        (
            "x,,n=a,r=b",
            ScramError::Malformed("missing channel binding flag"),
        ),
        (
            "p=tls-exporter,,n=a,r=b",
            ScramError::Unsupported("channel binding"),
        ),
        ("n,,m=x,n=a,r=b", ScramError::Unsupported("a mandatory extension")),
        (
            "n,a=b,n=a,r=b",
            ScramError::Unsupported("an authorization identity other than the user name"),
        ),
        ("n,,n=a", ScramError::Malformed("no nonce")),
        ("n,,n=a,r=", ScramError::Malformed("no nonce")),
        ("n,,n=a=b,r=b", ScramError::Malformed("unescaped = in user name")),
        (&"n".repeat(5_000), ScramError::Malformed("too long")),
    ] {
        assert_eq!(ClientFirst::parse(message.as_bytes()), Err(wanted), "{message}");
    }
    assert_eq!(
        ClientFirst::parse(b"n,,n=\xff,r=b"),
        Err(ScramError::Malformed("not UTF-8"))
    );
}

proptest! {
    #[test]
    fn only_the_correct_password_authenticates(
        user in "\\PC{1,12}",
        password in "\\PC{1,12}",
        other in "\\PC{1,12}",
        salt in prop::collection::vec(any::<u8>(), 1..40),
        is_long: bool,
        names_itself: bool,
        extension in prop_oneof![Just(""), Just(",x=1")],
    ) {
        let mechanism = if is_long { Mechanism::Sha512 } else { Mechanism::Sha256 };
        let name = user.replace('=', "=3D").replace(',', "=2C");
        let header = if names_itself { format!("y,a={name},") } else { "n,,".to_owned() };
        let bare = format!("n={name},r=abc{extension}");
        let opening = ClientFirst::parse(format!("{header}{bare}").as_bytes()).unwrap();
        prop_assert_eq!(&opening.user, &user);
        let verifier = Verifier::derive(mechanism, &password, salt.clone(), 2);
        let (exchange, challenge) = Exchange::begin(opening, "def", &salt, 2);
        let (twice, wanted) = prove(mechanism, &password, &header, &bare, &challenge, "abc");
        prop_assert_eq!(exchange.finish(twice.as_bytes(), &verifier), Ok(wanted));
        let (message, wanted) = prove(mechanism, &password, &header, &bare, &challenge, "");
        prop_assert_eq!(exchange.finish(message.as_bytes(), &verifier), Ok(wanted));
        // A verifier round-trips through its text form.
        let read: Verifier = verifier.to_string().parse().unwrap();
        prop_assert_eq!(&read, &verifier);
        if !verifier.matches_password(&other) {
            let (message, _) = prove(mechanism, &other, &header, &bare, &challenge, "");
            prop_assert_eq!(exchange.finish(message.as_bytes(), &verifier), Err(ScramError::WrongProof));
        }
        // A truncated proof is rejected, and so is one replayed from another exchange.
        prop_assert!(exchange.finish(&message.as_bytes()[..message.len() - 5], &verifier).is_err());
        let opening = ClientFirst::parse(format!("{header}{bare}").as_bytes()).unwrap();
        let (later, _) = Exchange::begin(opening, "ghi", &salt, 2);
        prop_assert!(later.finish(message.as_bytes(), &verifier).is_err());
    }

    #[test]
    fn arbitrary_messages_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60), text in "[ny,=a-r]{0,30}") {
        let verifier = Verifier::derive(Mechanism::Sha256, "p", b"s".to_vec(), 1);
        let opening = ClientFirst::parse(b"n,,n=a,r=b").unwrap();
        let (exchange, _) = Exchange::begin(opening, "c", b"s", 1);
        for message in [&bytes[..], text.as_bytes()] {
            let _ = ClientFirst::parse(message);
            prop_assert!(exchange.finish(message, &verifier).is_err());
        }
    }
}
