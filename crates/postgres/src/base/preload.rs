//! The libraries that settings name.

use std::collections::BTreeMap;

/// The setting whose libraries the server loads when it starts.
pub const SHARED_PRELOAD: &str = "shared_preload_libraries";

/// The libraries that the server or its sessions load with these settings.
pub fn preloaded_libraries(settings: &BTreeMap<String, String>) -> Vec<String> {
    let mut all = Vec::new();
    for (name, list) in settings {
        let directory = match name.to_ascii_lowercase().as_str() {
            SHARED_PRELOAD | "session_preload_libraries" => "",
            "local_preload_libraries" => "$libdir/plugins/",
            _ => continue,
        };
        let names = list.split(',').map(|it| it.trim().trim_matches('"'));
        all.extend(names.filter(|it| !it.is_empty()).map(|it| match it.contains('/') {
            true => it.to_owned(),
            false => format!("{directory}{it}"),
        }));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_list_has_its_directory() {
        let settings = [
            ("Session_Preload_Libraries", "auto_explain, \"$libdir/x\""),
            ("local_preload_libraries", "own"),
            (SHARED_PRELOAD, ""),
            ("work_mem", "1MB"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        assert_eq!(
            preloaded_libraries(&settings),
            ["auto_explain", "$libdir/x", "$libdir/plugins/own"]
        );
    }
}
