//! A minimal Chrome DevTools Protocol client: NUL-terminated JSON messages over a pipe.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

/// An open page. Dropping it closes the browser.
pub struct Page {
    browser: Child,
    responses: BufReader<ChildStdout>,
    session: String,
}

impl Page {
    /// `browser` must serve `--remote-debugging-pipe` on stdin and stdout, and have a timeout that bounds all reads.
    pub fn open(mut browser: Command, url: &str) -> Self {
        let mut browser = browser.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let responses = BufReader::new(browser.stdout.take().unwrap());
        let mut page = Self { browser, responses, session: String::new() };
        let target = page.call("Target.createTarget", &json!({ "url": url }));
        let session = page.call("Target.attachToTarget", &json!({ "targetId": target["targetId"], "flatten": true }));
        page.session = session["sessionId"].as_str().unwrap().to_owned();
        page
    }

    /// Whether the current DOM contains `text`.
    pub fn has(&mut self, text: &str) -> bool {
        self.evaluate("document.documentElement.outerHTML").as_str().is_some_and(|document| document.contains(text))
    }

    /// Returns the value of a JavaScript expression, or null while the page is loading.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        self.call("Runtime.evaluate", &json!({ "expression": expression }))["result"]["value"].take()
    }

    pub fn use_phone(&mut self) {
        let metrics = json!({ "width": 360, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// Returns the result, or null if the call failed, as it can while the page is loading.
    fn call(&mut self, method: &str, params: &Value) -> Value {
        let call = json!({ "id": 1, "sessionId": self.session, "method": method, "params": params });
        write!(self.browser.stdin.as_mut().unwrap(), "{call}\0").unwrap();
        loop {
            let mut message = Vec::new();
            self.responses.read_until(0, &mut message).unwrap();
            assert_eq!(message.pop(), Some(0), "the browser exited during {method}");
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            // Messages without the id are events.
            if message["id"] == 1 {
                return message["result"].take();
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // `wait` closes stdin, which makes the browser exit.
        let _ = self.browser.wait();
    }
}
