package coordinator_test

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
)

var tags = regexp.MustCompile(`(<[^>]*>|\s)+`)

// browse makes a request such as "POST page?form", and checks the status and the text of the reply.
func (c *client) browse(request string, status uint32, texts ...string) (location string) {
	t := c.rig.t
	t.Helper()
	target, post := strings.CutPrefix(request, "POST ")
	page, form, _ := strings.Cut(target, "?")
	reply, err := c.Browse(t.Context(), &api.BrowseRequest{Page: page, Form: []byte(form), Post: post})
	shown := tags.ReplaceAllString(string(reply.GetBody()), " ")
	if err != nil || reply.GetStatus() != status {
		t.Fatalf("%.80s: %v, status %d, want %d: %s", request, err, reply.GetStatus(), status, shown)
	}
	for _, text := range texts {
		if !strings.Contains(shown, text) {
			t.Errorf("%.80s: no %q in %s", request, text, shown)
		}
	}
	return reply.GetLocation()
}

func TestBrowse_TreeOutlivesTheStore(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("a", "g1")
	first := c.mustCheckpoint("a").GetId()
	c.browse(c.browse("POST rollback?id="+first, http.StatusSeeOther), http.StatusOK, "restarted from "+first)
	second := c.mustCheckpoint("a").GetId()
	c.browse("POST branch?name=b&id="+second, http.StatusSeeOther)
	own := c.mustCheckpoint("b").GetId()
	c.browse("POST rollback?id="+own, http.StatusSeeOther)
	c.browse("cluster?name=a", http.StatusOK, "b running branched from "+second)

	c.stop()
	l.wipe()
	c = l.start(0)
	c.awaitLead()
	c.browse("cluster?name=a", http.StatusOK, second+" test restarted from "+first, first+" test booted")
	c.browse("cluster?name=b", http.StatusOK, own+" test branched from "+second)
	c.browse("storage", http.StatusOK, "Checkpoints 3 of")
}

func TestBrowse_ActionOutlivesTheBrowserAndHappensOnce(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("a", "g1")
	const form = "cluster=a&request=r1"
	ctx, leave := context.WithCancel(t.Context())
	release := make(chan struct{})
	left := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := c.Browse(ctx, &api.BrowseRequest{Page: "checkpoint", Post: true, Form: []byte(form)})
		return err
	})
	leave()
	if <-left == nil {
		t.Error("the answer came before the commit")
	}
	c.browse("", http.StatusOK, "checkpoint a in progress")
	close(release)
	l.await("the checkpoint is committed", func() bool { return len(l.committed("a")) == 1 })
	c.browse(c.browse("POST checkpoint?"+form, http.StatusSeeOther), http.StatusOK, "g1 n1")
	if all := l.committed("a"); len(all) != 1 {
		t.Errorf("one form has taken the checkpoints %v", all)
	}
}

func TestBrowse_ExplainsBadRequests(t *testing.T) {
	c := newRig(t, "n1").ready(0)
	c.create("a", "g1")
	for _, page := range []string{"", "nodes", "history", "storage", "cluster?name=a"} {
		c.browse(page, http.StatusOK)
	}
	c.browse("../templates/parts.html", http.StatusNotFound, "no page")
	c.browse("cluster?name=typo", http.StatusNotFound, "typo")
	c.browse("cluster?name=<i>", http.StatusBadRequest, "&lt;i&gt;")
	c.browse("cluster?name=%zz", http.StatusBadRequest, "read the form")
	c.browse("nodes?"+strings.Repeat("a", 9000), http.StatusBadRequest, "more than")
	c.browse("checkpoint?id=a@9", http.StatusNotFound, "a@9")
	c.browse("console?cluster=a&guest=g1", http.StatusNotFound, "not assigned")
	c.browse("POST rollback", http.StatusBadRequest, "CLUSTER@EPOCH")
	c.browse("POST checkpoint?cluster=a&label=%ff", http.StatusBadRequest, "not UTF-8")
}

func TestConfig_WebNeedsCertificates(t *testing.T) {
	_, err := coordinator.New(coordinator.Config{Plaintext: true, WebListen: "127.0.0.1:0"})
	if err == nil || !strings.Contains(err.Error(), "web: listen: needs certificates") {
		t.Errorf("got %v", err)
	}
}
