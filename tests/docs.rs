//! The pages generated from the code are up to date. `UPDATE_DOCS=1` writes them (`make docs`).

mod command_facts;

use kvorum::command::docs::commands_page;
use kvorum::settings::settings_page;

fn check(path: &str, generated: &str) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, generated).expect("the page can be written");
        return;
    }
    let found = std::fs::read_to_string(path).expect("the page exists");
    assert!(found == generated, "{path} is out of date: run `make docs`");
}

#[test]
fn commands_page_matches_the_command_table() {
    check("docs/reference/commands.md", &commands_page());
}

#[test]
fn settings_page_matches_the_settings_table() {
    check("docs/reference/settings.md", &settings_page());
}
