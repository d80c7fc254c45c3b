# SPDX-License-Identifier: Apache-2.0
"""Uses the console in Chromium, on three members with 100,000 keys.

Owns      the keys and users, the browser, and a page of another origin.
Holds     no view is wider than its window, logs an error, or asks another host.
Never     lets the browser resolve a name.

Arguments: the directory for screenshots, then the addresses of the members.
"""

import http.client
import http.server
import json
import shutil
import sys
import threading
from pathlib import Path
from urllib.parse import quote

from playwright.sync_api import Page, sync_playwright
from support import CHROMIUM_FLAGS, b64, call, send, until

screenshots, members = Path(sys.argv[1]), sys.argv[2:]
console = f"http://{members[0]}/console"
KEYS = 100_000
HOSTILE = "<img src=x onerror=alert(1)><i id=planted>\"'\x1b[2J\u202egnp.exe"
SHOWN = "<img src=x onerror=alert(1)><i id=planted>\"'\\x1b[2J\\u{202e}gnp.exe"
POD = "k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x11\x0a\x0f\x0a\x05web-0\x1a\x06stores"
VIEWS = {
    "overview": ("/", "all 3 members are up"),
    "members": ("/members", "Failure tolerance: 1 of 3 voters"),
    "access": ("/access", "root"),
    "load": ("/load", "KV/Txn"),
    "keys": ("/keys", "/registry/"),
    "keys-many": ("/keys?prefix=/registry/pods/", "Next page"),
    "keys-none": ("/keys?prefix=/nothing", "No keys with this prefix"),
    "key-json": ("/key?key=/shop/config", '"replicas": 5'),
    "key-hex": ("/key?key=/shop/config&format=Hex", "7b 22 72 65"),
    "key-kubernetes": ("/key?key=/registry/pods/stores/web-0", "Pod stores/web-0"),
    "key-masked": ("/key?key=/registry/secrets/stores/db", "This value is masked"),
    "key-deleted": ("/key?key=/shop/gone", "deleted this key"),
    "key-hostile": (f"/key?key={quote('/shop/' + HOSTILE)}", SHOWN),
    "keys-hostile": ("/keys?prefix=/shop/", SHOWN),
}
problems: list[str] = []


def put(pairs: dict[str, str], token: str = "", member: int = 0) -> None:
    ops = [{"request_put": {"key": b64(key), "value": b64(value)}} for key, value in pairs.items()]
    headers = {"authorization": token} if token else {}
    response = send(members[member], "POST", "/v3/kv/txn", json.dumps({"success": ops}), headers)
    assert response.status == 200, response.read()


def fill() -> None:
    for first in range(0, KEYS, 125):
        put({f"/registry/pods/team-{n // 400:03}/pod-{n}": "x" * 200 for n in range(first, first + 125)})
    for replicas in [2, 3, 5]:
        limits = {"cpu": "500m", "memory": f"{replicas * 128}Mi"}
        config = {"replicas": replicas, "image": "shop:1.4", "ports": [80, 443], "limits": limits, "debug": False}
        put({"/shop/config": json.dumps(config), f"/shop/{HOSTILE}": f"{HOSTILE}\n</pre>{replicas}"})
        put({"/registry/secrets/stores/db": f"top-secret-{replicas}", "/registry/pods/stores/web-0": POD})
    put({"/shop/gone": "last words"})
    call(members[0], "kv/deleterange", key=b64("/shop/gone"))
    for user, role in [("root", "root"), ("apiserver", "root"), (HOSTILE, "shop")]:
        call(members[0], "auth/user/add", name=user, password="password")
        if user != "apiserver":
            call(members[0], "auth/role/add", name=role)
        call(members[0], "auth/user/grant", user=user, role=role)
    permission = {"permType": "READWRITE", "key": b64("/shop/"), "range_end": b64("/shop0")}
    call(members[0], "auth/role/grant", name="shop", perm=permission)
    call(members[0], "auth/enable")


def token_of(user: str) -> str:
    return call(members[0], "auth/authenticate", name=user, password="password")["token"]


def keep_writing(done: threading.Event) -> None:
    tokens, turn = [token_of("apiserver"), token_of(HOSTILE)], 0
    while not done.wait(0.02):
        turn += 1
        key = f"/registry/leases/node-{turn % 50}" if turn % 4 else f"/shop/{HOSTILE}/cart"
        put({key: "x" * 800}, tokens[turn % 4 == 0], turn % 3)


def watch(page: Page) -> Page:
    """Notes errors of the page, and requests to other hosts. Chromium also logs each status of 400 or more."""
    page.on("console", lambda message: "status of 40" in message.text or problems.append(message.text))
    page.on("pageerror", lambda error: problems.append(str(error)))
    page.on("dialog", lambda dialog: problems.append(dialog.message))
    page.on("request", lambda request: request.url.startswith(console) or problems.append(request.url))
    page.on("requestfailed", lambda request: "ABORTED" in request.failure or problems.append(f"{request.url} failed"))
    return page


def text_of(page: Page, path: str) -> str:
    page.goto(console + path)
    return page.inner_text("body")


def wait_for(page: Page, path: str, expected: str) -> None:
    until(f"{expected!r} in {path}", lambda: expected in text_of(page, path))


def look(page: Page, name: str) -> None:
    """Checks the page at both widths, and saves it light and dark."""
    for width, scheme in [(1280, "light"), (390, "light"), (1280, "dark")]:
        page.set_viewport_size({"width": width, "height": 720})
        page.emulate_media(color_scheme=scheme)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is wider than {width}"
        page.screenshot(path=screenshots / f"{name}-{width}-{scheme}.png", full_page=name != "keys-many")
    assert page.locator("script, #planted, main img").count() == 0, name
    assert not {"\x1b", "\u202e"} & set(page.content()) and "top-secret" not in page.content(), name
    assert not problems, (name, problems)


def log_in(page: Page, user: str, password: str = "password") -> None:
    page.goto(console + "/login")
    page.fill("[name=user]", user)
    page.fill("[name=password]", password)
    with page.expect_navigation():
        page.keyboard.press("Enter")


class PrefixProxy(http.server.BaseHTTPRequestHandler):
    """Serves the member below /cluster-a, and passes on a login of its own."""

    def forward(self) -> None:
        if not self.path.startswith("/cluster-a/"):
            return self.send_error(404)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {**self.headers, "Authorization": "Basic cHJveHk6c2VjcmV0"}
        connection = http.client.HTTPConnection(members[0], timeout=60)
        connection.request(self.command, self.path.removeprefix("/cluster-a"), body, headers)
        response = connection.getresponse()
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.read())

    do_GET = do_POST = forward

    def log_message(self, *_) -> None:
        pass


def check_behind_proxy(page: Page) -> None:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), PrefixProxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        root = f"http://127.0.0.1:{proxy.server_port}/cluster-a/console"
        responses = []
        page.on("response", lambda response: responses.append((response.url, response.status)))
        page.goto(root)
        page.fill("[name=user]", "root")
        page.fill("[name=password]", "password")
        with page.expect_navigation():
            page.keyboard.press("Enter")
        for link in ["Keys", "/shop/", "config"]:
            with page.expect_navigation():
                page.get_by_role("link", name=link, exact=True).click()
        assert '"replicas": 5' in page.inner_text("body")
        with page.expect_navigation():
            page.get_by_role("button", name="Log out").click()
        page.goto(root + "/keys")
        assert page.url == root + "/login"
        assert (root + "/style.css", 200) in responses
        assert all(url.startswith(root) and status < 400 for url, status in responses), responses
        proxy.shutdown()
    print("ok proxy")


def check_views(page: Page) -> None:
    for name, (path, expected) in VIEWS.items():
        wait_for(page, path, expected)
        look(page, name)
    assert text_of(page, "/") and page.locator("polyline").count() == 6
    print("ok views")
    text_of(page, "/key?key=/shop/config")
    assert page.locator(".removed").all_inner_texts() == ['  "replicas": 3,', '    "memory": "384Mi"']
    assert all(time.endswith(" UTC") for time in page.locator(".history time").all_inner_texts())
    page.click(".history a:last-child")
    assert '"replicas": 2' in page.inner_text("pre")
    text_of(page, "/keys?prefix=/registry/pods/")
    names = page.locator(".tree a").all_inner_texts()
    while page.locator("[rel=next]").count():
        page.goto(page.evaluate("document.querySelector('[rel=next]').href"))
        names += page.locator(".tree a").all_inner_texts()
    assert names == ["stores/", *(f"team-{n:03}/" for n in range(KEYS // 400))]
    wait_for(page, "/load", SHOWN)
    text_of(page, "/key?key=/shop/gone")
    page.click("text=Show its last value")
    assert page.inner_text("pre") == "last words"
    print("ok text")


def check_keyboard(page: Page) -> None:
    text_of(page, "/")
    for target in ["Keys", "/shop/", "config", "Hex"]:
        for _ in range(30):
            page.keyboard.press("Tab")
            if page.evaluate("document.activeElement.innerText") == target:
                break
        assert page.evaluate("getComputedStyle(document.activeElement).outlineStyle") == "solid"
        with page.expect_navigation():
            page.keyboard.press("Enter")
    assert page.url.endswith("format=Hex")
    print("ok keyboard")


def check_trouble(page: Page) -> None:
    token = token_of("root")
    alarm = json.dumps({"action": "ACTIVATE", "alarm": "CORRUPT"})
    assert send(members[0], "POST", "/v3/maintenance/alarm", alarm, {"authorization": token}).status == 200
    assert "Critical: members have held different data" in text_of(page, "/")
    look(page, "overview-trouble")
    print("ok trouble")


def check_one_prefix(page: Page) -> None:
    with page.expect_navigation():
        page.click("text=Log out")
    assert "Password" in text_of(page, "/keys")
    log_in(page, HOSTILE)
    assert page.locator(".tree a").all_inner_texts() == ["/shop/"]
    look(page, "one-prefix")
    assert "No keys with this prefix" in text_of(page, "/keys?prefix=/registry/")
    for path in ["/key?key=/registry/pods/stores/web-0", "/key?key=/registry/none", "/members", "/load", "/access"]:
        assert page.goto(console + path).status == 403, path
    look(page, "only-root")
    print("ok one-prefix")


class OtherOrigin(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


# Returns the ways by which the page has learned anything of the URL.
READ = """async ([url, image]) => {
  const loads = (tag, src) => new Promise(done => {
    const element = Object.assign(document.createElement(tag), {src, onerror: () => done(null)});
    element.onload = () => done(element);
    document.body.append(element);
  });
  const ways = {
    fetch: async () => (await fetch(url, {credentials: 'include'})).text(),
    anonymous: async () => (await fetch(url)).text(),
    opaque: async () => (await fetch(url, {mode: 'no-cors', credentials: 'include'})).type,
    frame: async () => (await loads('iframe', url)).contentDocument.body.innerText,
    image: async () => (await loads('img', image)).naturalWidth,
  };
  const worked = [];
  for (const [name, way] of Object.entries(ways)) {
    if (await way().catch(() => null)) worked.push(name);
  }
  return worked;
}"""


def check_other_origin(page: Page) -> None:
    """Another port of the same host is the hardest case: the browser sends it the cookie."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), OtherOrigin) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        ways = page.evaluate(READ, [f"{console}/key?key=/shop/config", f"{console}/icon.svg"])
        assert ways == [], ways
        assert page.evaluate("document.cookie") == ""
        # The same script does read a path that --cors opens.
        assert "anonymous" in page.evaluate(READ, [f"http://{members[0]}/version", f"{console}/icon.svg"])
        server.shutdown()
    print("ok other-origin")


with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=CHROMIUM_FLAGS)
    context = browser.new_context()
    page = watch(context.new_page())
    assert "The store has no keys yet" in text_of(page, "/keys")
    look(page, "empty")
    print("ok empty")
    fill()
    done = threading.Event()
    writer = threading.Thread(target=keep_writing, args=[done], daemon=True)
    writer.start()
    log_in(page, "root", "wrong")
    assert "Invalid user name or password" in page.inner_text("body")
    look(page, "login")
    log_in(page, "root")
    print("ok login")
    check_views(page)
    check_keyboard(page)
    check_one_prefix(page)
    check_other_origin(context.new_page())
    check_behind_proxy(browser.new_context().new_page())
    done.set()
    writer.join()
    log_in(page, "root")
    check_trouble(page)
    browser.close()
