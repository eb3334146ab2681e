use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use quorate_api::Endpoint;
use quorate_api::cluster::Status;
use quorate_gateway::TlsSource;
use quorate_link::Authority;
use quorate_server::tls::issue_for_web;
use quorate_server::web::{Caller, Web, WebTls};
use tokio::net::TcpListener;

use crate::cli::{Global, api_client};

/// A web port with a certificate of this CA. It answers whether the connection used TLS.
async fn port(authority: &Authority) -> SocketAddr {
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let shown = issue_for_web(authority.cert_pem(), authority.key_pem(), &hosts).unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = tcp.local_addr().unwrap();
    let source = Arc::new(TlsSource::new(Some(shown)));
    let web = Web::new(tcp, WebTls::Offered, source).unwrap();
    let answer = get(async |extensions: axum::http::Extensions| {
        axum::Json(quorate_server::web::caller(&extensions).is_some_and(|c| c.tls))
    });
    let router = Router::new().route(Status::PATH, answer);
    let service = router.into_make_service_with_connect_info::<Caller>();
    tokio::spawn(async move { axum::serve(web, service).await });
    at
}

#[tokio::test]
async fn one_port_speaks_http_and_https() {
    let authority = Authority::create("0123456789abcdef").unwrap();
    let at = port(&authority).await;
    let file = std::env::temp_dir().join(format!("quorate-web-ca-{}", std::process::id()));
    std::fs::write(&file, authority.cert_pem()).unwrap();
    let global = |url: String| Global {
        is_step: false,
        dir: None,
        url: Some(url),
        ca: Some(file.clone()),
        admin_token: None,
        json: false,
    };
    let plain = api_client::call_json::<Status>(&global(format!("http://{at}")), ()).await.unwrap();
    assert_eq!(plain, serde_json::json!(false));
    let tls = api_client::call_json::<Status>(&global(format!("https://{at}")), ()).await.unwrap();
    assert_eq!(tls, serde_json::json!(true));
    // A certificate of another CA is not trusted.
    let other = Authority::create("fedcba9876543210").unwrap();
    std::fs::write(&file, other.cert_pem()).unwrap();
    let refused = api_client::call_json::<Status>(&global(format!("https://{at}")), ()).await;
    assert!(refused.unwrap_err().to_string().contains("does not trust"));
    std::fs::remove_file(&file).unwrap();
}
