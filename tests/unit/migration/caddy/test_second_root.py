"""Branches by the matcher `file` or by `pass_thru` that both send files."""

import pytest

OLD = "root * /srv/old\nfile_server"
NEW = "root * /srv/new\nfile_server"
IN_NEW = "@new file {\nroot /srv/new\n}"
FORMS = {
    "handle": f"{IN_NEW}\nhandle @new {{\n{NEW}\n}}\nhandle {{\n{OLD}\n}}",
    "outer root": f"root * /srv/new\n@new file\nhandle @new {{\nfile_server\n}}\nhandle {{\n{OLD}\n}}",
    "not file": f"@old not file\nhandle @old {{\n{OLD}\n}}\n{NEW}",
    "both tests": f"@old {{\nnot file\nfile {{\nroot /srv/old\n}}\n}}\nhandle @old {{\n{OLD}\n}}\n{NEW}",
    "file_server": f"{IN_NEW}\nfile_server @new {{\nroot /srv/new\n}}\n{OLD}",
    "root": f"{IN_NEW}\nroot @new /srv/new\n{OLD}",
    "root if missing": f"@old not file {{\nroot /srv/new\n}}\nroot @old /srv/old\n{NEW}",
    "pass_thru": "route {\nfile_server {\nroot /srv/new\npass_thru\n}\nfile_server {\nroot /srv/old\n}\n}",
}


@pytest.mark.parametrize("block", ["handle", "handle_path"])
@pytest.mark.parametrize("form", FORMS)
def test_the_branch_for_missing_files_becomes_the_second_root(site, block: str, form: str) -> None:
    made = site(f"{block} /assets/* {{\n{FORMS[form]}\n}}\nreverse_proxy a:1")
    served = [route["files"] for route in made.routes if "files" in route]
    assert served == [{"root": "/srv/new", "fallback_root": "/srv/old"}]
    assert not made.omissions


def test_the_lost_index_of_the_second_root_is_reported(site) -> None:
    assert "/srv/old sends only files that requests name" in site(FORMS["handle"]).omissions


def test_a_test_of_a_third_folder_is_reported(site) -> None:
    assert "and not in /srv/other" in site(FORMS["handle"].replace("root /srv/new", "root /srv/other")).omissions


def test_hidden_files_of_the_second_root_stay_hidden(site) -> None:
    made = site(FORMS["handle"].replace(OLD, OLD + " {\nhide /srv/old/secret.txt\n}"))
    assert "404" in str(made.routes[0]["respond"])
    assert "secret" in str(made.routes[0]["match"])


def test_a_second_root_behind_a_login_is_not_opened(site) -> None:
    login = "forward_auth auth:1 {\nuri /check\n}\n"
    made = site(FORMS["handle"].replace(OLD, login + OLD))
    assert all("forward_auth" in route for route in made.routes if "/srv/old" in str(route))
    assert "`file` has no counterpart" in made.omissions


def test_pass_thru_before_a_backend(site) -> None:
    made = site("root * /srv\nroute {\nfile_server {\npass_thru\n}\nreverse_proxy a:1\n}")
    assert [(route["files"], route["pool"]) for route in made.routes] == [({"root": "/srv"}, "a")]
    assert not made.omissions
