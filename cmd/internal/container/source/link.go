package source

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"time"
)

const (
	// maxRedirects is the limit of net/http, which the library lifts.
	maxRedirects = 10
	// maxSilence is how long a registry may send nothing.
	maxSilence = 2 * time.Minute
)

// onlyTLS refuses plain HTTP beyond this machine. The library falls back to it in private networks, with credentials.
type onlyTLS struct{ http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (o onlyTLS) RoundTrip(r *http.Request) (*http.Response, error) {
	if host := r.URL.Hostname(); r.URL.Scheme != "https" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return nil, errors.New("only a registry on this machine may do without TLS")
	}
	redirects := 0
	for before := r.Response; before != nil && before.Request != nil; before = before.Request.Response {
		if redirects++; redirects > maxRedirects {
			return nil, errors.New("the registry redirects for ever")
		}
	}
	return o.RoundTripper.RoundTrip(r)
}

// oddAddress matches the spellings of an address that only inet_aton(3) knows, such as 127.1.
var oddAddress = regexp.MustCompile(`(?i)^((0x[0-9a-f]+|[0-9]+)(\.|$)){1,4}$`)

// notInwards keeps a registry from sending us to an address in the site's network. The library does so for manifests.
func notInwards(r *http.Request, before []*http.Request) error {
	host := r.URL.Hostname()
	address, err := netip.ParseAddr(host)
	if host != before[0].URL.Hostname() &&
		(err != nil && oddAddress.MatchString(host) || err == nil && (address.IsPrivate() || !address.IsGlobalUnicast())) {
		return errors.New("the registry redirects to a private address")
	}
	return nil
}

// broken is an error of a connection, which says nothing about the request.
type broken struct{ error }

// Unwrap returns the cause.
func (b broken) Unwrap() error { return b.error }

// fragile marks the errors of connections as broken, and ends an answer that falls silent.
type fragile struct {
	http.RoundTripper
	silence time.Duration
}

// RoundTrip implements http.RoundTripper.
func (f *fragile) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx, end := context.WithCancelCause(r.Context())
	answer, err := f.RoundTripper.RoundTrip(r.WithContext(ctx))
	if err != nil {
		end(nil)
		return nil, broken{err}
	}
	answer.Body = &body{answer.Body, ctx, end, f.silence}
	return answer, nil
}

// body is that of an answer.
type body struct {
	io.ReadCloser
	ctx     context.Context
	end     context.CancelCauseFunc
	silence time.Duration
}

// Read implements io.Reader.
func (b *body) Read(p []byte) (int, error) {
	defer time.AfterFunc(b.silence, func() { b.end(errors.New("the registry has fallen silent")) }).Stop()
	n, err := b.ReadCloser.Read(p)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	return n, broken{cmp.Or(context.Cause(b.ctx), err)}
}

// Close implements io.Closer.
func (b *body) Close() error {
	defer b.end(nil)
	return b.ReadCloser.Close()
}
