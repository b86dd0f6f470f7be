package trials

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"fermata/experiments/browser"
	"fermata/protocol/api"
)

var screenshots = flag.String("screenshots", "", "`directory` for pictures of the web page")

// markup would add an element, if a page took it for HTML.
const markup = `<em id="injected">a & "b"</em>`

// visit is a browser on the page of a lab. It uses only the keyboard.
type visit struct {
	*rig
	page *browser.Browser
	home string // address of the overview
}

// It takes about 1 minute.
func TestLong_Web_InABrowser(t *testing.T) {
	v := &visit{rig: newRig(t, 2), page: browser.Start(t)}
	v.start()
	link := browser.AwaitLog(t, filepath.Join(v.Dir, "lab.log"), `web page is at (\S+) `)
	v.logIn(link, "operator")
	v.page.Await("#clusters", "No clusters yet")
	v.bring()
	v.page.Await("#clusters", "running") // without a reload

	id := v.takeCheckpoint()
	v.rollBackAndBranch(id)
	v.lookAround()
	v.refuseOtherSite()

	v.page.ForgetCookies()
	v.page.Open(v.home)
	v.page.Await("body", "you are not logged in")
	v.page.Open(link)
	v.page.Await("body", "this link has")

	v.asViewer(id)
}

func (v *visit) logIn(link, as string) {
	v.page.Open(link)
	v.page.Await("header", as)
	v.home = v.page.Eval("location.href")
}

func (v *visit) follow(href string) { v.page.Type(fmt.Sprintf("a[href^=%q]", href), browser.Enter) }

func (v *visit) wantCount(selector string, want int) {
	v.Helper()
	if got := v.page.Eval(fmt.Sprintf("document.querySelectorAll(%q).length", selector)); got != fmt.Sprint(want) {
		v.Errorf("%s elements match %s, want %d", got, selector, want)
	}
}

// see waits for a text, and checks that no markup has become a part of the page.
func (v *visit) see(picture, selector, text string) {
	v.Helper()
	v.page.Await(selector, text)
	v.wantCount("#injected", 0)
	if *screenshots != "" {
		for _, scheme := range []string{"dark", "light"} {
			v.page.Prefer(scheme)
			v.page.Screenshot(filepath.Join(*screenshots, picture+"-"+scheme+".png"))
		}
	}
}

func (v *visit) takeCheckpoint() (id string) {
	v.follow("cluster?name=trial")
	v.page.Type("[name=label]", markup+browser.Enter)
	v.page.Await("#timeline", "g2")
	v.see("checkpoint", ".label", markup)
	v.wantCount("#timeline .bar:has(rect)", v.app.Count)
	id = v.page.Eval("document.querySelector('h1').innerText")
	if all := v.checkpointIDs(); !slices.Equal(all, []string{id}) {
		v.Fatalf("the page shows %s, and the repository has %v", id, all)
	}
	return id
}

func (v *visit) rollBackAndBranch(id string) {
	abandoned, err := v.Checkpoint(v.Context(), &api.CheckpointRequest{Cluster: v.cluster, Label: "abandoned"})
	v.check(err)
	v.follow("rollback?")
	v.see("rollback", "h1", "Roll back to "+id)
	v.page.Type("button", browser.Enter)
	v.page.Await("#tree", "restarted from "+id)
	c, err := v.Cluster(v.Context(), v.cluster)
	v.check(err)
	for _, g := range c.GetGuests() {
		if g.GetEpoch() <= abandoned.Epoch {
			v.Errorf("guest %s was not rolled back", g.GetName())
		}
	}

	// A new row does not move the focus.
	button := fmt.Sprintf("[aria-label='Branch from %s']", id)
	v.page.Eval(fmt.Sprintf("document.querySelector(%q).focus()", button))
	v.checkpoint("--label", "second try")
	v.page.Await("#tree", "second try")
	v.wantCount(button+":focus", 1)

	v.page.Type(button, browser.Enter)
	v.page.Type("[name=name]", "copy"+browser.Enter)
	v.page.Await("#tree", "branched from "+id)
	v.must(nil, "cluster", "stop", "copy")
	v.page.Open(v.home + "cluster?name=trial")
	v.see("cluster", "#tree", "copy")
}

func (v *visit) lookAround() {
	v.follow("console?")
	v.see("console", "#output", "TICK")
	v.follow("nodes")
	v.page.Await("#nodes", "n2")
	v.must(nil, "node", "cordon", "n2", "--reason", markup)
	v.see("nodes", "#nodes", markup)
	v.follow("history")
	v.see("history", "#events", "restart-done")
	v.follow("storage")
	v.see("storage", "main", "Stored over time")
	v.follow("./")
	v.see("overview", "#clusters", "copy")
	const colour = "getComputedStyle(document.body).backgroundColor"
	light := v.page.Eval(colour)
	if v.page.Prefer("dark"); v.page.Eval(colour) == light {
		v.Errorf("the background stays %s in the dark", light)
	}
}

// refuseOtherSite sends a form from another port, for which the browser does attach the cookie.
func (v *visit) refuseOtherSite() {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Cookies()) > 0 {
			v.Error("another port gets the cookie")
		}
		_, _ = fmt.Fprintf(w, `<html><form method="post" action="%scheckpoint"><input name="cluster">`, v.home)
	}))
	defer other.Close()
	v.page.Open(other.URL)
	v.page.Type("input", v.cluster+browser.Enter)
	v.page.Await("body", "cross-origin request")
}

// asViewer logs in through the file that "fermata ui" gives to a browser.
func (v *visit) asViewer(id string) {
	certs, opener := filepath.Join(v.Dir, "certs"), filepath.Join(v.Dir, "opener")
	v.check(os.WriteFile(opener, []byte("#!/bin/sh\necho \"open $1\" >>\"$0.log\"\n"), 0o700))
	log, err := os.OpenFile(opener+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	v.check(err)
	ui := exec.Command(v.Fermata, "ui", "--lab", v.Dir, "--cert", certs+"/viewer.crt", "--key", certs+"/viewer.key")
	ui.Env, ui.Stderr = append(os.Environ(), "BROWSER="+opener, "TMPDIR="+v.Dir), log
	v.check(errors.Join(ui.Start(), log.Close()))
	defer func() { v.check(errors.Join(ui.Process.Signal(os.Interrupt), ui.Wait())) }()

	v.logIn("file://"+browser.AwaitLog(v.T, log.Name(), `open (/.*)\n`), "viewer")
	v.follow("cluster?name=trial")
	v.page.Await("#tree", id)
	v.wantCount("form, [href^=rollback], [href^=branch]", 0)
	v.page.Open(v.home + "rollback?id=" + id)
	v.see("refusal", "#problem", "only role operator may")

	v.page.Open(v.home)
	v.page.Await("#clusters", "trial")
	v.must(nil, "certs", "revoke", "--dir", certs, certs+"/viewer.crt")
	v.page.Await("body > pre", "certificate") // plain text has replaced the open page
}
