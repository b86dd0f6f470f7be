// Package front connects browsers to the pages of package web, and decides who gets in.
//
// There are two ways in. Local serves one browser on loopback, which logs in with a link; "fermata ui" and labs pass
// its requests on with their own certificate. ServeTLS serves browsers that have a certificate themselves. Either way
// the coordinator sees a certificate with each request, so its role and its revocation apply at once.
//
// Both refuse host names that are not theirs (DNS rebinding), and forms that another origin has sent.
package front

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/netutil"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Browse answers a request, like the call of that name in the service Operator.
type Browse func(context.Context, *api.BrowseRequest) (*api.BrowseReply, error)

// MaxFormBytes is the limit of api.BrowseRequest.Form.
const MaxFormBytes = 8 << 10

const (
	// maxConnections keeps strangers from using up the descriptors of the process.
	maxConnections = 256
	// transferBudget bounds the handshake and the request, and then the reply.
	transferBudget = 30 * time.Second
	pageBudget     = 2 * time.Minute
	actionBudget   = 24 * time.Hour // the coordinator has its own limits
)

var headers = map[string]string{
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
		"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"Cache-Control":                "no-store",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Referrer-Policy":              "same-origin",
	"X-Content-Type-Options":       "nosniff",
}

// Status returns the HTTP status for an error.
func Status(err error) int {
	switch fault.ClassOf(err) {
	case fault.Invalid:
		return http.StatusBadRequest
	case fault.Denied:
		return http.StatusForbidden
	case fault.NotFound:
		return http.StatusNotFound
	case fault.Exists, fault.Busy, fault.Mismatch, fault.NoSpace, fault.Aborted:
		return http.StatusConflict
	case fault.Unavailable, fault.Unknown, fault.Deadline, fault.Stale:
		return http.StatusServiceUnavailable
	default:
		return http.StatusInternalServerError
	}
}

// handler shows its error as plain text. It gets no form of another origin.
type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for key, value := range headers {
		w.Header().Set(key, value)
	}
	err := fault.Wrap(fault.Denied, new(http.CrossOriginProtection).Check(r), "")
	if err == nil {
		err = h(w, r)
	}
	if err != nil {
		http.Error(w, "fermata: "+text.Shown(text.OneLine(err)), Status(err))
	}
}

func hostOf(r *http.Request) string { return strings.ToLower((&url.URL{Host: r.Host}).Hostname()) }

// pass passes the request for a page on, and writes the reply.
func (b Browse) pass(w http.ResponseWriter, r *http.Request, page string) (err error) {
	req, budget := &api.BrowseRequest{Page: page, Form: []byte(r.URL.RawQuery)}, pageBudget
	switch r.Method {
	case http.MethodGet, http.MethodHead:
	case http.MethodPost:
		req.Post, budget = true, actionBudget
		if req.Form, err = io.ReadAll(http.MaxBytesReader(w, r.Body, MaxFormBytes)); err != nil {
			return fault.Wrap(fault.Invalid, err, "read the form")
		}
	default:
		return fault.New(fault.Invalid, "method %.20s: want GET or POST", r.Method)
	}
	ctx, cancel := context.WithTimeout(r.Context(), budget)
	defer cancel()
	reply, err := b(ctx, req)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", reply.GetContentType())
	if reply.GetLocation() != "" {
		w.Header().Set("Location", reply.GetLocation())
	}
	// These fail only if the browser has gone.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(transferBudget))
	w.WriteHeader(int(reply.GetStatus()))
	_, _ = w.Write(reply.GetBody())
	return nil
}

// serve answers requests until ctx ends, and closes l.
func serve(ctx context.Context, l net.Listener, server *http.Server) error {
	server.ReadTimeout, server.MaxHeaderBytes = transferBudget, 64<<10
	server.BaseContext = func(net.Listener) context.Context { return ctx }
	server.ErrorLog = log.New(io.Discard, "", 0) // anybody can make a handshake fail
	l = netutil.LimitListener(l, maxConnections)
	defer context.AfterFunc(ctx, func() { _ = server.Close() })() // Serve reports what matters
	var err error
	if server.TLSConfig != nil {
		err = server.ServeTLS(l, "", "")
	} else {
		err = server.Serve(l)
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fault.Wrap(fault.Unavailable, err, "serve the web page")
}
