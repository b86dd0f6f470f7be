package front

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"fermata/protocol/fault"
)

// LinkLifetime is how long the link of a Local can be used.
const LinkLifetime = 10 * time.Minute

const cookieName = "fermata"

// Local lets one browser in, which exchanges the token in a link for a cookie.
//
// Browsers send a cookie to all ports of its host (RFC 6265, section 8.5), and other users may listen on those. So
// the pages and the cookie have a random path, which such a user does not know.
type Local struct {
	listener            net.Listener
	browse              Browse
	path, token, cookie string
	expires             time.Time
	used                atomic.Bool // the token
}

// Listen listens on a port of loopback, or on a free one for 0.
func Listen(port uint16) (*net.TCPListener, error) {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(port)})
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fault.New(fault.Exists, "port %d is in use on this machine", port)
	}
	return l, fault.Wrap(fault.Denied, err, "")
}

// NewLocal returns a Local for a listener of Listen.
func NewLocal(l net.Listener, browse Browse) *Local {
	return &Local{
		listener: l, browse: browse, expires: time.Now().Add(LinkLifetime),
		path: "/" + strings.ToLower(rand.Text()[:16]) + "/", token: rand.Text(), cookie: rand.Text(),
	}
}

// Link returns the address that logs a browser in, once and until it expires.
func (l *Local) Link() (url string, expires time.Time) {
	return "http://" + l.listener.Addr().String() + l.path + "?token=" + l.token, l.expires
}

// Run serves until ctx ends, and closes the listener.
func (l *Local) Run(ctx context.Context) error {
	return serve(ctx, l.listener, &http.Server{Handler: handler(l.answer)})
}

func (l *Local) answer(w http.ResponseWriter, r *http.Request) error {
	if host := hostOf(r); host != "localhost" && !net.ParseIP(host).IsLoopback() { // ssh may forward another port
		return fault.New(fault.Denied, "the host must be localhost or a loopback address")
	}
	page, below := strings.CutPrefix(r.URL.Path, l.path)
	token, known := r.URL.Query().Get("token"), false
	for _, c := range r.CookiesNamed(cookieName) {
		known = known || equal(c.Value, l.cookie)
	}
	const remedy = `"fermata ui" prints a new link`
	switch {
	case !below, !known && (r.Method != http.MethodGet || !equal(token, l.token)):
		return fault.New(fault.Denied, "you are not logged in; %s", remedy)
	case known && token == "":
		return l.browse.pass(w, r, page)
	case known:
	case time.Now().After(l.expires):
		return fault.New(fault.Denied, "this link has expired; %s", remedy)
	case l.used.Swap(true):
		return fault.New(fault.Denied, "this link has been used; if not by you, end the command that printed it; %s", remedy)
	}
	// Strict would withhold the cookie after a link from a file or another program's page.
	http.SetCookie(w, &http.Cookie{
		Name: cookieName, Value: l.cookie, Path: l.path, HttpOnly: true, SameSite: http.SameSiteLaxMode,
	})
	http.Redirect(w, r, l.path, http.StatusSeeOther)
	return nil
}

func equal(given, secret string) bool {
	return subtle.ConstantTimeCompare([]byte(given), []byte(secret)) == 1
}
