//! Reads the login in `sasl.jaas.config`. Errors never quote a value, which may be a password.

use std::collections::BTreeMap;

const EXPECTED: &str = "expected `required username=\"NAME\" password=\"PASSWORD\";` after the module, and no other option; or set `sasl.username` and `sasl.password`";

pub(super) enum Login {
    Password {
        user: String,
        password: String,
    },
    /// An OAuth login, with its SASL extensions.
    Token(BTreeMap<String, String>),
}

/// Reads `MODULE required NAME="VALUE" …;`.
pub(super) fn parse(config: &str) -> Result<Login, &'static str> {
    let words = words(config).ok_or(EXPECTED)?;
    let [module, _, options @ ..] = &words[..] else { return Err(EXPECTED) };
    let (pairs, []) = options.as_chunks() else { return Err(EXPECTED) };
    let mut options: BTreeMap<_, _> =
        pairs.iter().map(|[name, value]| (name.as_str(), value.clone())).collect();
    match module.rsplit('.').next() {
        Some("PlainLoginModule" | "ScramLoginModule") => {
            options.remove("serviceName");
            let login = options.remove("username").zip(options.remove("password"));
            let (user, password) = login.filter(|_| options.is_empty()).ok_or(EXPECTED)?;
            Ok(Login::Password { user, password })
        }
        Some("OAuthBearerLoginModule") => {
            let extension = |(name, value): (&str, _)| {
                Some((name.strip_prefix("extension_")?.to_owned(), value))
            };
            Ok(Login::Token(options.into_iter().filter_map(extension).collect()))
        }
        Some("Krb5LoginModule") => {
            Err("set `sasl.kerberos.principal` and `sasl.kerberos.keytab` instead")
        }
        _ => Err(
            "its module exists only in Java; for tokens, remove it, set `sasl.mechanism=OAUTHBEARER` and pass \
             --oauth-command",
        ),
    }
}

/// `None` if a quote is not closed.
fn words(config: &str) -> Option<Vec<String>> {
    let is_separator = |c: char| c.is_whitespace() || "=;".contains(c);
    let (mut words, mut chars) = (Vec::new(), config.chars());
    while let Some(first) = chars.find(|c| !is_separator(*c)) {
        let mut word = String::new();
        if "\"'".contains(first) {
            loop {
                match chars.next()? {
                    '\\' => word.push(chars.next()?),
                    c if c == first => break,
                    c => word.push(c),
                }
            }
        } else {
            word.push(first);
            word.extend(chars.by_ref().take_while(|c| !is_separator(*c)));
        }
        words.push(word);
    }
    Some(words)
}
