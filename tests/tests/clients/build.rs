// SPDX-License-Identifier: Apache-2.0
//! Builds the programs of `tests/clients`.
//!
//! Owns      the folders under `target/clients`.
//! Holds     tests that share packages install them once.
//! Never     installs a package of the system. An error names the missing program.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use cairn_tests::tools;
use parking_lot::Mutex;

/// A built client: the program and its first arguments.
pub type Built = Result<(PathBuf, Vec<String>), String>;

/// A Python that has `aetcd`, and with it gRPC.
static PYTHON: LazyLock<Result<PathBuf, String>> =
    LazyLock::new(|| venv("python", "python/requirements.txt"));

/// The same with grpcio 1.66.
static PYTHON_GRPCIO_1_66: LazyLock<Result<PathBuf, String>> =
    LazyLock::new(|| venv("python-grpcio-1.66", "restarts/grpcio-1.66.txt"));

/// The class path with jetcd and the programs that use it.
static JAVA: LazyLock<Result<String, String>> = LazyLock::new(|| {
    const FETCH: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies";
    let to = folder("java");
    copy("transports/pom.xml", &to.join("pom.xml"))?;
    step(&to, "mvn", &["--batch-mode", "--quiet", FETCH, "-DoutputDirectory=."])?;
    let classes = format!("{0}:{0}/*", to.display());
    let transports = source("transports/Main.java");
    let restarts = source("restarts/Restarts.java");
    step(&to, "javac", &["-cp", &classes, "-d", ".", &transports, &restarts])?;
    Ok(classes)
});

/// A folder whose scripts find `etcd3`, and with it grpc-js.
static NODE: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
    let to = folder("node");
    copy("node/package.json", &to.join("package.json"))?;
    step(&to, "npm", &["install", "--silent", "--no-audit", "--no-fund", "--no-package-lock"])?;
    Ok(to)
});

pub fn python() -> Built {
    Ok((PYTHON.clone()?, vec![source("python/main.py")]))
}

pub fn python_transports(client: &str) -> Built {
    Ok((PYTHON.clone()?, vec![source("transports/main.py"), client.to_owned()]))
}

pub fn python_restarts() -> Built {
    Ok((PYTHON.clone()?, vec![source("restarts/main.py")]))
}

pub fn python_restarts_on_grpcio_1_66() -> Built {
    Ok((PYTHON_GRPCIO_1_66.clone()?, vec![source("restarts/main.py")]))
}

/// Returns the script that drives `program`, if the system has that program.
pub fn driver_of(program: &str, client: &str) -> Built {
    step(".", program, &["--version"])?;
    python_transports(client)
}

pub fn node() -> Built {
    node_script("node")
}

pub fn node_script(name: &str) -> Built {
    let script = NODE.clone()?.join(format!("{name}.js"));
    copy(&format!("{name}/main.js"), &script)?;
    Ok(("node".into(), vec![text(&script)]))
}

pub fn go() -> Built {
    go_build(&source("go"), ".", folder("go").join("story"))
}

/// Builds `transports/main.go` with the versions that the folder `module` pins.
pub fn go_transports(version: &str, module: &str) -> Built {
    let to = folder(&format!("go-{version}"));
    for file in ["go.mod", "go.sum"] {
        copy(&format!("{module}/{file}"), &to.join(file))?;
    }
    let package = if version == "3.4" { "etcd/clientv3" } else { "etcd/client/v3" };
    let main = include_str!("../../clients/transports/main.go").replace("etcd/client/v3", package);
    fs::write(to.join("main.go"), main).map_err(|e| format!("{}: {e}", to.display()))?;
    go_build(&text(&to), ".", to.join("main"))
}

pub fn go_restarts() -> Built {
    go_build(&source("go"), &source("restarts/main.go"), folder("go").join("restarts"))
}

pub fn h2spec() -> Built {
    go_build(&source("h2spec"), "github.com/summerwind/h2spec/cmd/h2spec", folder("h2spec").join("h2spec"))
}

pub fn rust() -> Built {
    let from = source("rust");
    let to = folder("rust");
    step(&from, "protoc", &["--version"])?;
    step(&from, env!("CARGO"), &["build", "--quiet", "--locked", "--target-dir", &text(&to)])?;
    Ok((to.join("debug/cairn-client-story"), Vec::new()))
}

pub fn cpp() -> Built {
    let to = folder("cpp");
    step(&to, "make", &["--file", &source("transports/Makefile")])?;
    Ok((to.join("main"), Vec::new()))
}

pub fn java(class: &str) -> Built {
    Ok(("java".into(), ["-XX:TieredStopAtLevel=1", "-cp", &JAVA.clone()?, class].map(String::from).into()))
}

/// Runs a step of a build. Keeps its output in case it fails.
pub fn step(dir: impl AsRef<Path>, program: &str, args: &[&str]) -> Result<(), String> {
    let output =
        Command::new(program).args(args).current_dir(dir).output().map_err(|e| format!("{program}: {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = [output.stdout, output.stderr].concat();
    Err(format!("{program} {}: {}", args.join(" "), String::from_utf8_lossy(&printed)))
}

pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the Python of a virtual environment that has the packages of the file `requirements`.
fn venv(name: &str, requirements: &str) -> Result<PathBuf, String> {
    let to = folder(name);
    let python = to.join("bin/python");
    if !python.exists() {
        step(&to, "python3", &["-m", "venv", "."])?;
    }
    let requirements = source(requirements);
    let pip =
        ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", &requirements];
    step(&to, &text(&python), &pip)?;
    Ok(python)
}

fn go_build(module: &str, package: &str, program: PathBuf) -> Built {
    // Builds that run one after the other find the packages that they share in Go's cache.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    step(module, "go", &["build", "-trimpath", "-buildvcs=false", "-o", &text(&program), package])?;
    Ok((program, Vec::new()))
}

fn source(name: &str) -> String {
    format!("{}/clients/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn folder(name: &str) -> PathBuf {
    let folder = tools::target().join("clients").join(name);
    fs::create_dir_all(&folder).expect("a folder under target");
    folder
}

fn copy(name: &str, to: &Path) -> Result<(), String> {
    fs::copy(source(name), to).map(drop).map_err(|e| format!("{name}: {e}"))
}
