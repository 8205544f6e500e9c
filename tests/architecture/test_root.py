"""Each thing that root does for the daemon has a test. docs/concepts/security.md has the list for users."""

import re
from pathlib import Path

import pytest

_BECOMES_ROOT = re.compile(r"\b(as_starter|as_starter_at|rights_to_read|_as_root_in)\(|privileged=True")

ORIGINS = "unit/daemon/loading/test_path_origins.py"
OTHER_USER = "integration/operations/test_other_user.py"
RIGHTS = "integration/operations/test_rights_of_root.py"

# What root does: the modules in balancer/daemon/ that do it, and the tests of its limits.
TASKS = {
    "binds ports and creates Unix sockets": (
        "workers/listening_sockets workers/http3_sockets",
        f"{OTHER_USER}::test_a_reload_binds_low_ports_and_unix_sockets_as_the_start_does",
        f"{OTHER_USER}::test_root_does_not_create_or_remove_a_socket_in_a_folder_that_the_user_controls",
        f"{RIGHTS}::test_root_creates_and_replaces_nothing_for_a_push",
    ),
    "looks at the admin socket": (
        "admin/servers",
        f"{RIGHTS}::test_the_private_admin_socket_gives_control_to_root_but_not_to_the_user",
    ),
    "reads the configuration": (
        "loading/loader loading/config_file reloading/config_watch loading/path_origins",
        f"{ORIGINS}::test_root_includes_no_file_through_a_link_of_the_user",
        f"{ORIGINS}::test_an_included_file_is_own_only_if_the_user_cannot_change_it",
        f"{OTHER_USER}::test_the_daemon_notices_changes_of_a_file_that_only_root_can_read",
    ),
    "checks, reads and watches the files that it names": (
        (
            "secret_files privileges/root_paths starting/start_checks loading/file_states loading/file_checks "
            "loading/acme_checks loading/folder_checks loading/function_checks loading/tls_checks"
        ),
        f"{ORIGINS}::test_root_reads_for_the_own_file_but_not_for_a_pushed_one",
        f"{ORIGINS}::test_root_follows_no_link_of_the_user",
        f"{ORIGINS}::test_a_listed_directory_opens_only_certificates_and_keys",
        f"{ORIGINS}::test_a_page_that_the_user_replaces_by_a_link_is_not_read_again",
        f"{ORIGINS}::test_root_lists_no_directory_for_a_push",
    ),
    "reads the cluster's credentials": (
        "secret_files",
        "unit/daemon/privileges/test_privileges.py::test_root_acts_only_at_a_path_that_the_user_cannot_redirect",
        f"{ORIGINS}::test_a_file_stays_closed_to_a_push_although_the_own_file_names_it",
    ),
    "creates logs": (
        "workers/access_log_file",
        "unit/daemon/workers/test_access_log_file.py::test_an_existing_file_keeps_its_owner",
        f"{ORIGINS}::test_a_pushed_log_needs_the_rights_of_the_user",
        f"{RIGHTS}::test_root_creates_and_replaces_nothing_for_a_push",
    ),
    "creates directories, and hands them to a new user": (
        "privileges/privileges privileges/runtime_dir acme/storage",
        (
            "unit/daemon/privileges/test_runtime_dir.py::"
            "test_in_a_root_owned_folder_only_the_files_of_the_daemon_get_a_new_owner"
        ),
        "unit/daemon/acme/test_storage.py::test_a_daemon_with_a_new_user_takes_over_only_the_files_of_a_daemon",
        f"{RIGHTS}::test_root_creates_and_replaces_nothing_for_a_push",
    ),
    "keeps its own files in the directories of the user": (
        "privileges/starter_files privileges/daemon_record saved_state/root_secrets",
        f"{RIGHTS}::test_the_user_can_neither_read_nor_plant_the_token_or_the_session_secret",
        f"{RIGHTS}::test_the_user_cannot_write_a_decision",
        "unit/daemon/privileges/test_privileges.py::test_root_writes_its_own_files_only_where_the_user_could",
    ),
    "starts the mover, which keeps one capability": (
        "floating_address",
        (
            "integration/coordination/test_floating_address.py::"
            "test_the_address_stays_through_an_upgrade_and_leaves_a_balancer_that_ends"
        ),
    ),
    "starts, stops and prioritises processes": (
        "processes/fork_server processes/answering_process member_process/member_process",
        f"{OTHER_USER}::test_the_supervisor_can_become_root_again_but_workers_and_the_member_cannot",
    ),
}


@pytest.mark.ci
def test_each_module_that_becomes_root_has_a_task(project: Path) -> None:
    sources = (path for path in project.glob("balancer/**/*.py") if _BECOMES_ROOT.search(path.read_text("utf-8")))
    names = (name for modules, *_ in TASKS.values() for name in modules.split())
    listed = {(project / f"balancer/daemon/{name}.py").resolve() for name in names}
    assert set(sources) == listed


@pytest.mark.ci
def test_the_tests_of_each_task_exist(project: Path) -> None:
    for _, *tests in TASKS.values():
        for file, name in (test.split("::") for test in tests):
            assert f"def {name}(" in (project / "tests" / file).read_text("utf-8")
