//! The login page, the only page that needs no token.

use super::{assets, icons, layout};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// Renders the login page. Assets need a token, so the page inlines its styles, which its security policy allows by a
/// nonce.
pub(crate) fn response(status: StatusCode, error: Option<&str>) -> Response {
    let nonce = uuid::Uuid::new_v4().simple().to_string();
    let policy = format!(
        "default-src 'none'; style-src 'nonce-{nonce}'; img-src data:; form-action 'self'; frame-ancestors 'none'; \
         base-uri 'none'"
    );
    layout::respond(status, &page(&nonce, error), &policy)
}

fn page(nonce: &str, error: Option<&str>) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { "Log in · Quipu" }
                link rel="icon" href="data:,";
                style nonce=(nonce) { (PreEscaped(assets::LOGIN_STYLE)) }
            }
            body.login {
                main {
                    form.card method="post" action="/login" {
                        (icons::logo("logo large"))
                        h1 { "Quipu" }
                        p.lead { "Log in with a token for this cluster." }
                        @if let Some(error) = error { p.error role="alert" id="login-error" { (error) } }
                        label for="token" { "Token" }
                        input id="token" name="token" type="password" autocomplete="current-password" required
                            autofocus spellcheck="false" autocapitalize="off"
                            aria-describedby=[error.map(|_| "login-error")] aria-invalid=[error.map(|_| "true")];
                        button.primary type="submit" { "Log in" }
                        p.hint {
                            "An operator can create one with " code { "quipu token new NAME --role read" } ". The cluster token is "
                            "printed by " code { "quipu secret token" } "."
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::page;

    #[test]
    fn login_page_escapes_html_in_its_error_message() {
        let markup = page("n", Some("<script>alert(1)</script>")).into_string();
        assert!(markup.contains("&lt;script&gt;") && !markup.contains("<script"), "{markup}");
        assert!(!page("n", None).into_string().contains("role=\"alert\""));
    }
}
