package front

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// site counts the requests that pass a front, and answers with their caller and contents.
type site struct {
	*testing.T
	passed atomic.Int32
}

func (s *site) browse(ctx context.Context, req *api.BrowseRequest) (*api.BrowseReply, error) {
	s.passed.Add(1)
	caller, _ := identity.PeerFromContext(ctx)
	body := caller.String() + " gets " + req.GetPage() + "?" + string(req.GetForm())
	return &api.BrowseReply{Status: http.StatusOK, Body: []byte(body)}, nil
}

func (s *site) run(serve func(context.Context) error) {
	ended := make(chan error)
	go func() { ended <- serve(s.Context()) }()
	s.Cleanup(func() { check(s.T, <-ended) })
}

// request is a POST if it has a form.
type request struct{ url, form, header, value string }

func (s *site) want(c *http.Client, r request, status int, text string) {
	s.Helper()
	req, err := http.NewRequest(http.MethodGet, r.url, strings.NewReader(r.form))
	check(s.T, err)
	if r.form != "" {
		req.Method = http.MethodPost
	}
	if r.header == "Host" {
		req.Host = r.value
	} else if r.header != "" {
		req.Header.Set(r.header, r.value)
	}
	before := s.passed.Load()
	reply, err := c.Do(req)
	check(s.T, err)
	body, err := io.ReadAll(reply.Body)
	check(s.T, errors.Join(err, reply.Body.Close()))
	if reply.StatusCode != status || !strings.Contains(string(body), text) {
		s.Errorf("%.80v: %s %q, want %d with %q", r, reply.Status, body, status, text)
	}
	if status != http.StatusOK && s.passed.Load() != before {
		s.Errorf("%.80v was refused, but passed on", r)
	}
	if !strings.Contains(reply.Header.Get("Content-Security-Policy"), "frame-ancestors 'none'") {
		s.Errorf("%.80v: other sites may frame the reply", r)
	}
}

// wantGuards checks what both fronts refuse to a browser that has logged in.
func (s *site) wantGuards(c *http.Client, home string) {
	s.Helper()
	s.want(c, request{home + "p", "a=1", "Sec-Fetch-Site", "same-origin"}, http.StatusOK, "p?a=1")
	s.want(c, request{home, "a=1", "Sec-Fetch-Site", "same-site"}, http.StatusForbidden, "cross-origin")
	s.want(c, request{home, "a=1", "Origin", "http://other.example"}, http.StatusForbidden, "cross-origin")
	s.want(c, request{home, "", "Host", "localhost.other.example"}, http.StatusForbidden, "host")
	s.want(c, request{url: home, form: strings.Repeat("a", MaxFormBytes+1)}, http.StatusBadRequest, "too large")
}

func (s *site) local(age time.Duration) (link, home string) {
	listener, err := Listen(0)
	check(s.T, err)
	l := NewLocal(listener, s.browse)
	l.expires = l.expires.Add(-age)
	s.run(l.Run)
	link, _ = l.Link()
	home, _, _ = strings.Cut(link, "?")
	return link, home
}

func TestLocal_LetsOneBrowserIn(t *testing.T) {
	s := &site{T: t}
	jar, err := cookiejar.New(nil)
	check(t, err)
	owner, stranger := &http.Client{Jar: jar}, &http.Client{}
	link, home := s.local(0)
	for _, r := range []request{{url: home}, {url: link + "x"}, {url: link, form: "a"}, {home, "", "Cookie", "fermata="}} {
		s.want(stranger, r, http.StatusForbidden, "not logged in")
	}
	s.want(owner, request{url: link}, http.StatusOK, "gets ?")
	s.want(stranger, request{url: link}, http.StatusForbidden, "has been used")
	s.want(owner, request{url: link}, http.StatusOK, "gets ?")

	second, _ := s.local(0) // must not replace the cookie of the first
	s.want(owner, request{url: second}, http.StatusOK, "gets ?")
	s.wantGuards(owner, home)

	old, _ := s.local(LinkLifetime + time.Second)
	s.want(owner, request{url: old}, http.StatusForbidden, "expired")
}

func TestListen_SaysThatAPortIsTaken(t *testing.T) {
	l, err := Listen(0)
	check(t, err)
	defer func() { check(t, l.Close()) }()
	if _, err := Listen(l.Addr().(*net.TCPAddr).AddrPort().Port()); fault.ClassOf(err) != fault.Exists {
		t.Errorf("got %v", err)
	}
}

func TestServeTLS_NeedsTheCertificateOfAPerson(t *testing.T) {
	s, dir := &site{T: t}, t.TempDir()
	check(t, identity.CreateCA(dir, 0))
	issue := func(role identity.Role, hosts ...string) *identity.Identity {
		f, err := identity.Issue(dir, identity.Request{Role: role, Name: "a", Hosts: hosts}, filepath.Join(dir, string(role)))
		check(t, err)
		id, err := identity.Load(f.Cert, f.Key, f.CA)
		check(t, err)
		return id
	}
	as := func(role identity.Role) *tls.Config { return issue(role).Client(identity.RoleCoordinator, "") }
	client := func(c *tls.Config) *http.Client { return &http.Client{Transport: &http.Transport{TLSClientConfig: c}} }
	l, err := Listen(0)
	check(t, err)
	own, home := issue(identity.RoleCoordinator, "127.0.0.1"), "https://"+l.Addr().String()+"/"
	s.run(func(ctx context.Context) error { return ServeTLS(ctx, l, own, s.browse) })

	agent := as(identity.RoleAgent)
	stranger := agent.Clone()
	stranger.GetClientCertificate = nil
	for who, c := range map[string]*tls.Config{"an agent": agent, "a stranger": stranger} {
		if reply, err := client(c).Get(home); err == nil {
			t.Errorf("%s gets %s", who, reply.Status)
		}
	}
	s.wantGuards(client(as(identity.RoleOperator)), home)

	viewer := client(as(identity.Viewer))
	s.want(viewer, request{url: home + "nodes"}, http.StatusOK, "viewer a gets nodes")
	list, err := identity.SignRevocations(dir, []identity.Revocation{
		{Holder: identity.Peer{Role: identity.Viewer, Name: "a"}, At: time.Now()},
	})
	check(t, errors.Join(err, own.Learn(list.Bytes())))
	// The connection is still open. A new one fails in its handshake.
	if reply, err := viewer.Get(home); err == nil && reply.StatusCode != http.StatusForbidden {
		t.Errorf("a revoked viewer gets %s", reply.Status)
	}
}
