package source

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"fermata/cmd/internal/container/source/login"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// pauses come before the repetitions of a request that brings nothing. They outlast the restart of a proxy.
var pauses = []time.Duration{
	0, time.Second, 2 * time.Second, 4 * time.Second, 8 * time.Second, 15 * time.Second, 30 * time.Second,
}

// firstPauses is how many of them a registry gets that has not answered yet.
const firstPauses = 3

// registry sends requests about one repository, one at a time.
type registry struct {
	name    name.Repository
	link    *http.Transport
	guarded *fragile // over link
	logins  *login.Search
	pauses  []time.Duration
	notice  func(format string, args ...any)

	credentials authn.Authenticator // nil until they are needed
	session     *session            // with these
	answered    bool                // a request has succeeded
	refused     bool                // these are not the first credentials
}

// session has agreed with a registry on how to authenticate. It renews its token.
type session struct {
	manifests *remote.Puller
	blobs     *http.Client // the library cannot ask for a range
}

func newRegistry(repository name.Repository, getenv func(string) string) *registry {
	link := remote.DefaultTransport.(*http.Transport).Clone()
	link.ResponseHeaderTimeout = maxSilence
	return &registry{
		name: repository, link: link, guarded: &fragile{link, maxSilence}, logins: login.For(repository, getenv),
		pauses: pauses, notice: func(string, ...any) {},
	}
}

func (r *registry) Close() error {
	r.link.CloseIdleConnections()
	return nil
}

// ask repeats a request with the user's next credentials while it is denied, and after a pause while that may help.
func (r *registry) ask(ctx context.Context, request func(*session) error) error {
	for failures := 0; ; {
		err := r.connect(ctx)
		if err == nil {
			err = request(r.session)
		}
		switch status := statusOf(err); {
		case err == nil:
			r.answered = true
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		// A server of tokens answers 400 if an identity token has expired (RFC 6749, 5.2).
		case status == http.StatusUnauthorized || status == http.StatusForbidden ||
			status == http.StatusBadRequest && r.session == nil:
			next := r.logins.Next(ctx)
			if next == nil {
				return fault.WithHint(fault.New(fault.Denied, "%s (%s)", said(err), r.logins),
					"check the name, and log in with apptainer registry login, docker login or podman login")
			}
			r.credentials, r.session, r.refused = next, nil, true
		case status == http.StatusNotFound && r.refused: // some registries hide a private image from strangers
			return fault.New(fault.NotFound, "%s (%s)", said(err), r.logins)
		case status == http.StatusNotFound:
			return fault.New(fault.NotFound, "%s", said(err))
		case !r.mayPass(err) || failures == len(r.pauses) || !r.answered && failures == firstPauses:
			return fault.New(fault.Unavailable, "%s", said(err))
		default:
			pause := r.pauses[failures]
			if failures++; pause > 0 {
				r.notice("%s; trying again in %s", said(err), pause)
			}
			if wait.For(ctx, pause) != nil {
				return ctx.Err()
			}
		}
	}
}

func (r *registry) connect(ctx context.Context) error {
	if r.session != nil {
		return nil
	}
	if r.credentials == nil {
		r.credentials = r.logins.Next(ctx)
	}
	scopes := []string{r.name.Scope(transport.PullScope)}
	link, err := transport.NewWithContext(ctx, r.name.Registry, r.credentials, onlyTLS{r.guarded}, scopes)
	if err != nil {
		return err
	}
	puller, err := remote.NewPuller(remote.WithTransport(link))
	if err == nil {
		r.session = &session{puller, &http.Client{Transport: link, CheckRedirect: notInwards}}
	}
	return err
}

// passing are the statuses of a registry that is busy, and of a proxy that cannot reach it. 499 is nginx's, and 522 is
// Cloudflare's.
var passing = []int{408, 429, 499, 500, 502, 503, 504, 522}

// mayPass does not wait for a registry that was never reached, because many compute nodes reach none.
func (r *registry) mayPass(err error) bool {
	if status := statusOf(err); status != 0 {
		return slices.Contains(passing, status)
	}
	_, isBroken := errors.AsType[broken](err)
	return isBroken &&
		(r.answered || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET))
}

// statusOf returns 0 unless an error is the answer of a registry.
func statusOf(err error) int {
	if refusal, is := errors.AsType[*transport.Error](err); is {
		return refusal.StatusCode
	}
	return 0
}

// said returns an error of a request in a form that is safe to show.
func said(err error) string { return text.Shown(text.Clip(text.OneLine(err), 500)) }

// pin returns the digest of the manifest or index that a reference names. Only a tag needs the registry.
func (r *registry) pin(ctx context.Context, ref name.Reference) (top v1.Hash, err error) {
	if digest, is := ref.(name.Digest); is {
		top, err := v1.NewHash(digest.DigestStr())
		return top, fault.Wrap(fault.Invalid, err, "")
	}
	err = r.ask(ctx, func(s *session) error {
		head, err := s.manifests.Head(ctx, ref) // Docker Hub does not count this as a pull
		if err == nil && head.Digest.Algorithm == "sha256" {
			top = head.Digest
			return nil
		}
		if _, unanswered := errors.AsType[broken](err); unanswered {
			return err
		}
		whole, err := s.manifests.Get(ctx, ref) // not each registry tells the digest, and only this refusal has a reason
		if err == nil {
			top = whole.Digest
		}
		return err
	})
	if fault.ClassOf(err) == fault.Unavailable {
		err = fault.WithHint(err, "a cached image needs no registry if you write NAME@sha256:…")
	}
	return top, err
}

// repository is the store of a registry, for the time of one conversion.
type repository struct {
	*registry
	ctx  context.Context
	kept *kept
}

func (r repository) manifest(d v1.Descriptor) (data []byte, _ error) {
	if err := r.ask(r.ctx, func(s *session) error {
		m, err := s.manifests.Get(r.ctx, r.name.Digest(d.Digest.String()))
		if err == nil {
			data = m.Manifest
		}
		return err
	}); err != nil {
		return nil, err
	}
	return data, verify(data, d) // the library believes a registry that calls a manifest signed
}

func (r repository) blob(d v1.Descriptor) (blob, error) {
	return blob{size: d.Size, open: func() (io.ReadCloser, error) { return r.download(d) }}, nil
}
