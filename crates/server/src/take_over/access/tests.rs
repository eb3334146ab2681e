use expect_test::expect;

use super::*;

/// The rules and the report for lines as `pg_hba_file_rules` shows them: type, databases, roles,
/// address, mask, method, options.
fn carried(lines: &str, ident: &str, accepted: &[String]) -> String {
    let (lines, ident) = (lines.trim(), ident.trim());
    let source = |number| Source { line: Some(number), ..Source::default() };
    let hba = lines.lines().zip(1..).map(|(text, number)| {
        let words: Vec<String> = text.split_whitespace().map(|it| it.replace('"', "")).collect();
        let names = |at: usize| Some(words[at].split(',').map(str::to_owned).collect());
        HbaLine {
            source: source(number),
            kind: Some(words[0].clone()),
            databases: names(1),
            roles: names(2),
            address: Some(words[3].clone()),
            mask: words[4].parse().ok(),
            method: Some(words[5].clone()),
            options: words[6..].into(),
        }
    });
    let settings = [
        ("hba_file", "/etc/pg_hba.conf"),
        ("ident_file", "/etc/pg_ident.conf"),
        ("server_version_num", "180000"),
        ("ssl", "on"),
    ];
    let role =
        |name: &str, has_password| LoginRole { name: name.into(), has_password, has_scram: false };
    let facts = Facts {
        hba: hba.collect(),
        ident: (1..=ident.lines().count() as u32).map(source).collect(),
        current: settings.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).into(),
        roles: vec![role("ann", false), role("app", true)],
        ..Facts::default()
    };
    let read =
        |path: &Path| Ok(if path.ends_with("pg_hba.conf") { lines } else { ident }.to_owned());
    let (mut gateway, mut report) = (Gateway::default(), Report::new(accepted));
    translate(&mut gateway, (&facts, &read), true, &mut report);
    assert_eq!(gateway.validate(), []);
    let shown = serde_json::json!(gateway.without_secrets());
    let rules = shown["access"].as_array().unwrap().iter().cloned().map(|mut rule| {
        rule.as_object_mut().unwrap().retain(|name, value| name != "because" && value != "any");
        rule
    });
    let rest = ["maps", "ldap"].into_iter().filter_map(|name| shown.get(name).cloned());
    let lines: Vec<_> = rules.chain(rest).map(|it| it.to_string().replace('"', "")).collect();
    format!("{}\n{report}", lines.join("\n"))
}

#[test]
fn ordinary_lines_become_rules_in_their_order() {
    let lines = r#"
        local all postgres - - peer map=admins
        host all all 127.0.0.1 255.255.255.255 trust
        host "all",sameuser mallory,+former all - reject
        host replication /^repl,a* 10.0.0.7 255.255.255.0 md5
        hostssl shop,crm "+x" fd00::1 ffff:ffff:: scram-sha-256 clientcert=verify-full
        hostssl all robot localhost - cert clientcert=verify-full clientname=DN
        hostnossl all all all - reject
        hostssl all all all - ldap ldapserver=a ldapscheme=ldaps ldapbasedn=dc=b ldapscope=2 ldapbinddn=cn=c ldapbindpasswd=d"#;
    let ident = r"
        admins root all
        admins /^(.*)-admin$ \1
        unused /\y x";
    expect![[r#"
        {action:peer,address:[socket],map:admins,role:[postgres]}
        {action:trust,address:[127.0.0.1/32]}
        {action:reject,address:[0.0.0.0/0,::/0],database_is:sameuser,role:[mallory]}
        {action:reject,address:[0.0.0.0/0,::/0],database_is:sameuser,member_of:[former]}
        {action:reject,address:[0.0.0.0/0,::/0],database:[all],role:[mallory]}
        {action:reject,address:[0.0.0.0/0,::/0],database:[all],member_of:[former]}
        {action:password,address:[10.0.0.0/24],database:[replication],role_regex:[^repl,^a\\*$]}
        {action:scram,address:[fd00::/32],client_certificate:verify-full,database:[shop,crm],role:[+x],tls:required}
        {action:certificate,address:[127.0.0.1,::1],client_name:dn,role:[robot],tls:required}
        {action:reject,address:[0.0.0.0/0,::/0],tls:off}
        {action:ldap,address:[0.0.0.0/0,::/0],ldap:directory1,tls:required}
        {admins:[{name:root,role_regex:.*},{name_regex:^(.*)-admin$,role:\\1}]}
        {directory1:{base_dn:dc=b,bind_dn:cn=c,bind_password:(hidden),servers:[ldaps://a],timeout_ms:3000}}
        ok        8 lines of pg_hba.conf become access rules
        ok        these maps of pg_ident.conf go into the cluster document: admins
    "#]].assert_eq(&carried(lines, ident, &[]));
}

#[test]
fn each_line_without_an_equivalent_is_named_with_the_roles_that_need_it() {
    let lines = r"
        host all all 10.0.0.0 255.0.0.0 gss
        host all all 10.0.0.0 255.0.0.0 trust
        host all /app\y all - md5
        host all all .example.org - md5
        host all all 10.0.0.0 255.0.255.0 md5
        hostssl all all all - ldap ldapserver=a ldapbasedn=dc=b ldapsearchfilter=(a=b)
        host all eve all - ldap ldapserver=a ldapprefix=uid=
        hostssl all app all - cert map=people";
    let ident = r"people /^(a|ab).*$ \1";
    expect![[r#"
        {action:ldap,address:[0.0.0.0/0,::/0],ldap:directory1,role:[eve]}
        {action:certificate,address:[0.0.0.0/0,::/0],map:people,role:[app],tls:required}
        {people:[]}
        {directory1:{prefix:uid=,servers:[ldap://a],timeout_ms:3000}}
        ok        2 lines of pg_hba.conf become access rules
        ok        these maps of pg_ident.conf go into the cluster document: people
        warning   these roles lose their only way in, because no socket or line is left for them, or they lack a password: ann
        accepted  line 1 of pg_hba.conf uses the method gss, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload
        OBSTACLE  line 2 of pg_hba.conf uses trust for other hosts, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:2
        OBSTACLE  line 3 of pg_hba.conf uses the regular expression app\y, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:3
        OBSTACLE  line 4 of pg_hba.conf uses the address .example.org, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:4
        OBSTACLE  line 5 of pg_hba.conf uses a mask with gaps, which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:5
        OBSTACLE  line 6 of pg_hba.conf uses a kind of search_filter (lacks $username, so one password would open every role), which the gateway lacks. Without the line, later lines decide about its clients. Change the line, and reload. Or add --accept hba:6
        OBSTACLE  line 7 of pg_hba.conf takes LDAP passwords without TLS, and the gateway rejects such logins. Make it hostssl, and reload. Or add --accept hba:7
        OBSTACLE  line 1 of pg_ident.conf uses \1 with the regular expression ^(a|ab).*$, whose group can match in several ways, which the gateway lacks. Without the line, its users lose their roles. Change the line, and reload. Or add --accept ident:1
    "#]].assert_eq(&carried(lines, ident, &["hba:1".to_owned()]));
}

#[test]
fn without_a_line_nobody_gets_in() {
    assert!(carried("host all all all - pam", "", &[]).starts_with("{action:reject}\n"));
}

#[test]
fn a_line_of_an_included_file_has_a_name_and_a_word_of_its_own() {
    let source = Source { file: Some("/etc/hba.d/a.conf".into()), line: Some(1), error: None };
    let place = Place::of(&source, "/etc/pg_hba.conf", "hba");
    assert_eq!(format!("{place}, {}", place.word), "line 1 of hba.d/a.conf, hba:hba.d/a.conf:1");
}
