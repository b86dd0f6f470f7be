// Package browser drives a headless Chromium in tests, through chromedriver (W3C WebDriver). The browser can reach
// only 127.0.0.1. Elements are named by CSS selectors.
package browser

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// Enter is that key in the text for Type.
const Enter = "\ue007"

const budget = 3 * time.Minute // of each step

// Browser is one window. Its methods end the test if they fail.
type Browser struct {
	t   *testing.T
	url string // of the session
}

// object is the JSON object with the parameters of a command.
type object map[string]any

// Start starts a browser with an empty profile, which ends with the test.
func Start(t *testing.T) *Browser {
	t.Helper()
	mustrun.Need(t, mustrun.Browser)
	b := &Browser{t: t}
	program, err := exec.LookPath("chromium")
	b.check(err)
	b.url = "http://127.0.0.1:" + b.startDriver() + "/session"
	args := []string{
		"--headless", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1100,900", "--remote-debugging-pipe",
		"--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--disable-quic", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
	}
	if os.Geteuid() == 0 { // the sandbox refuses root
		args = append(args, "--no-sandbox")
	}
	session, err := command[struct{ SessionID string }](b, http.MethodPost, "", object{
		"capabilities": object{"alwaysMatch": object{"goog:chromeOptions": object{"binary": program, "args": args}}},
	})
	b.check(err)
	b.url += "/" + session.SessionID
	t.Cleanup(func() { _, _ = command[struct{}](b, http.MethodDelete, "", nil) }) // otherwise it is killed
	return b
}

func (b *Browser) startDriver() (port string) {
	home, err := os.MkdirTemp("", "fermata-browser-") // t.TempDir is too long for Chromium's sockets
	b.check(err)
	b.t.Cleanup(func() { // processes that are just ending may still write there
		waittest.Until(b.t, budget, "the profile is removed", func() bool { return os.RemoveAll(home) == nil })
	})
	log, err := os.Create(filepath.Join(home, "log"))
	b.check(err)
	driver := exec.Command("chromedriver", "--port=0")
	driver.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "TMPDIR=" + home}
	driver.Stdout, driver.Stderr, driver.SysProcAttr = log, log, &syscall.SysProcAttr{Setpgid: true}
	b.check(errors.Join(driver.Start(), log.Close()))
	b.t.Cleanup(func() {
		b.check(syscall.Kill(-driver.Process.Pid, syscall.SIGKILL))
		_ = driver.Wait() // reports the signal
	})
	return AwaitLog(b.t, log.Name(), `successfully on port (\d+)\.`)
}

// AwaitLog waits until a file matches a regular expression, and returns the text of its only group.
func AwaitLog(t *testing.T, path, pattern string) string {
	t.Helper()
	var match [][]byte
	err := labrun.Poll(t.Context(), budget, pattern, func() (bool, error) {
		text, err := os.ReadFile(path)
		match = regexp.MustCompile(pattern).FindSubmatch(text)
		return match != nil, err
	})
	if err != nil {
		t.Fatalf("%v\n%s", err, labrun.Tail(path))
	}
	return string(match[1])
}

func (b *Browser) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func command[T any](b *Browser, method, path string, parameters object) (value T, err error) {
	var body []byte
	if parameters != nil {
		if body, err = json.Marshal(parameters); err != nil {
			return value, err
		}
	}
	req, err := http.NewRequest(method, b.url+path, bytes.NewReader(body))
	if err != nil {
		return value, err
	}
	reply, err := (&http.Client{Timeout: budget}).Do(req)
	if err != nil {
		return value, err
	}
	body, err = io.ReadAll(reply.Body)
	if err := errors.Join(err, reply.Body.Close()); err != nil {
		return value, err
	}
	if reply.StatusCode != http.StatusOK {
		return value, fmt.Errorf("browser: %s: %.400s", path, body)
	}
	err = json.Unmarshal(body, &struct{ Value *T }{&value})
	return value, err
}

func (b *Browser) post(path string, parameters object) error {
	_, err := command[json.RawMessage](b, http.MethodPost, path, parameters)
	return err
}

// Open loads a page.
func (b *Browser) Open(url string) {
	b.t.Helper()
	b.check(b.post("/url", object{"url": url}))
}

func (b *Browser) eval(expression string, args ...string) (string, error) {
	return command[string](b, http.MethodPost, "/execute/sync", object{
		"script": "return String(" + expression + ")", "args": append([]string{}, args...),
	})
}

// Eval returns the value of a JavaScript expression as text.
func (b *Browser) Eval(expression string) string {
	b.t.Helper()
	value, err := b.eval(expression)
	b.check(err)
	return value
}

// until repeats try, which may fail while a page is loaded or updated.
func (b *Browser) until(what string, try func() error) {
	b.t.Helper()
	var last error
	err := labrun.Poll(b.t.Context(), budget, what, func() (bool, error) {
		last = try()
		return last == nil, nil
	})
	if err != nil {
		b.t.Fatalf("%v: %v\nthe page says: %s", err, last, b.Eval("document.body.innerText"))
	}
}

// Await waits until the page is loaded, and an element shows a text.
func (b *Browser) Await(selector, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%q in %s", text, selector), func() error {
		got, err := b.eval("document.readyState == 'complete' && document.querySelector(arguments[0]).innerText", selector)
		if err == nil && !strings.Contains(got, text) {
			err = fmt.Errorf("got %q", got)
		}
		return err
	})
}

// Type focuses an element, as soon as there is one that takes the focus, and presses keys.
func (b *Browser) Type(selector, keys string) {
	b.t.Helper()
	b.until("the element "+selector, func() error {
		element, err := command[struct {
			ID string `json:"element-6066-11e4-a52e-4f735466cecf"`
		}](b, http.MethodPost, "/element", object{"using": "css selector", "value": selector})
		if err != nil {
			return err
		}
		return b.post("/element/"+element.ID+"/value", object{"text": keys})
	})
}

func (b *Browser) devTools(name string, parameters object) {
	b.t.Helper()
	b.check(b.post("/goog/cdp/execute", object{"cmd": name, "params": parameters}))
}

// ForgetCookies makes the browser a stranger to all sites.
func (b *Browser) ForgetCookies() { b.devTools("Network.clearBrowserCookies", object{}) }

// Prefer selects the colour scheme "light" or "dark".
func (b *Browser) Prefer(scheme string) {
	b.devTools("Emulation.setEmulatedMedia", object{
		"features": []object{{"name": "prefers-color-scheme", "value": scheme}},
	})
}

// Screenshot writes the window to a PNG file.
func (b *Browser) Screenshot(path string) {
	b.t.Helper()
	png, err := command[[]byte](b, http.MethodGet, "/screenshot", nil)
	b.check(err)
	b.check(os.WriteFile(path, png, 0o644))
}
