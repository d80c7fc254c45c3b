// SPDX-License-Identifier: Apache-2.0
//! A child process that runs a store, as seen from the parent.
//!
//! Holds     the child does not outlive this value: dropping it kills the child.
//! Never     measures: the worker does.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::entrants::Entrant;
use crate::protocol::{Reply, Request, WorkTime};
use crate::serve::WORKER;
use crate::store::{BenchResult, Size};

pub(crate) struct Worker {
    name: &'static str,
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl Worker {
    pub(crate) fn start(entrant: &Entrant, dir: &Path, value_bytes: usize) -> BenchResult<Worker> {
        let program = match &entrant.program {
            Some(program) => program.clone(),
            None => std::env::current_exe()?,
        };
        let mut command = Command::new(program);
        command.args([WORKER, entrant.name]).arg(dir).arg(value_bytes.to_string());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let stdout = BufReader::new(child.stdout.take().expect("the child's output is a pipe"));
        Ok(Worker { name: entrant.name, child, stdin, stdout })
    }

    pub(crate) fn took(&mut self, request: Request) -> BenchResult<WorkTime> {
        match self.call(request)? {
            Reply::Took(took) => Ok(took),
            other => Err(format!("{}: {request}: {other}", self.name).into()),
        }
    }

    pub(crate) fn size(&mut self) -> BenchResult<Size> {
        match self.call(Request::Size)? {
            Reply::Size(size) => Ok(size),
            other => Err(format!("{}: size: {other}", self.name).into()),
        }
    }

    fn call(&mut self, request: Request) -> BenchResult<Reply> {
        let stdin = self.stdin.as_mut().expect("open until the worker is ended");
        writeln!(stdin, "{request}")?;
        let mut line = String::new();
        if self.stdout.read_line(&mut line)? == 0 {
            let status = self.child.wait()?;
            return Err(format!("{}: {request}: the worker ended: {status}", self.name).into());
        }
        Reply::parse(line.trim_end())
    }

    /// Closes the store in the normal way.
    pub(crate) fn end(mut self) -> BenchResult<()> {
        self.stdin = None;
        let status = self.child.wait()?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("{}: the worker ended: {status}", self.name).into())
        }
    }

    /// Ends the process with SIGKILL.
    pub(crate) fn kill(mut self) -> BenchResult<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The kill fails if the child has already ended.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
