package source

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// registry is the store of one repository.
type registry struct {
	ctx        context.Context
	puller     *remote.Puller
	repository name.Repository
	link       *http.Transport
}

func openRegistry(ctx context.Context, image string, getenv func(string) string) (_ Image, err error) {
	ref, err := name.ParseReference(image)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	r := &registry{ctx: ctx, repository: ref.Context(), link: remote.DefaultTransport.(*http.Transport).Clone()}
	r.link.ResponseHeaderTimeout = patience
	defer func() {
		if err != nil {
			r.link.CloseIdleConnections()
		}
	}()
	keys := authn.NewMultiKeychain(apptainerKeys(getenv), authn.DefaultKeychain)
	r.puller, err = remote.NewPuller(remote.WithAuthFromKeychain(keys), remote.WithTransport(onlyTLS{r.link}))
	if err != nil {
		return nil, err
	}
	top, err := r.pin(ref)
	if err != nil {
		return nil, err
	}
	if top.Algorithm != "sha256" {
		return nil, fault.New(fault.Invalid, "its digest is no SHA-256")
	}
	return &pinned{registry: r, top: top}, nil
}

// pin returns the digest of the manifest or index that a reference names. Only a tag needs the registry.
func (r *registry) pin(ref name.Reference) (v1.Hash, error) {
	if digest, is := ref.(name.Digest); is {
		top, err := v1.NewHash(digest.DigestStr())
		return top, fault.Wrap(fault.Invalid, err, "")
	}
	head, err := r.puller.Head(r.ctx, ref) // Docker Hub does not count this as a pull
	if err == nil && head.Digest.Algorithm == "sha256" {
		return head.Digest, nil
	}
	if _, unanswered := errors.AsType[net.Error](err); unanswered {
		return v1.Hash{}, fault.WithHint(classified(err), "a cached image needs no registry if you write NAME@sha256:…")
	}
	whole, err := r.puller.Get(r.ctx, ref) // not each registry tells the digest, and only this refusal has a reason
	if err != nil {
		return v1.Hash{}, classified(err)
	}
	return whole.Digest, nil
}

// pinned is an image in a registry, of which only the digest is known.
type pinned struct {
	*registry
	top     v1.Hash
	written Image // nil before Write
}

// Identity implements Image.
func (i *pinned) Identity() string { return i.top.Hex }

// Write implements Image.
func (i *pinned) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	image, err := resolve(i.registry, manifest{Manifests: []v1.Descriptor{{Digest: i.top}}})
	if err != nil {
		return Root{}, err
	}
	i.written = image
	return image.Write(ctx, to, p)
}

// StopSignal implements Image.
func (i *pinned) StopSignal(ctx context.Context) (_ string, err error) {
	image, r := i.written, *i.registry
	if r.ctx = ctx; image == nil {
		if image, err = resolve(&r, manifest{Manifests: []v1.Descriptor{{Digest: i.top}}}); err != nil {
			return "", err
		}
	}
	return image.StopSignal(ctx)
}

func (r *registry) Close() error {
	r.link.CloseIdleConnections()
	return nil
}

func (r *registry) manifest(d v1.Descriptor) ([]byte, error) {
	m, err := r.puller.Get(r.ctx, r.repository.Digest(d.Digest.String()))
	if err != nil {
		return nil, classified(err)
	}
	return m.Manifest, verify(m.Manifest, d) // the library believes a registry that calls a manifest signed
}

func (r *registry) blob(d v1.Descriptor) (blob, error) {
	return blob{d.Size, func() (io.ReadCloser, error) {
		ctx, cancel := context.WithCancelCause(r.ctx)
		body := &download{ctx: ctx, end: cancel}
		layer, err := r.puller.Layer(ctx, r.repository.Digest(d.Digest.String()))
		if err == nil {
			body.ReadCloser, err = layer.Compressed()
		}
		if err != nil {
			cancel(nil)
			return nil, classified(err)
		}
		return body, nil
	}}, nil
}

// patience is how long a registry may be silent.
const patience = 2 * time.Minute

// download is the content of a blob.
type download struct {
	io.ReadCloser
	ctx context.Context
	end context.CancelCauseFunc
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (int, error) {
	defer time.AfterFunc(patience, func() { d.end(errors.New("the registry has fallen silent")) }).Stop()
	n, err := d.ReadCloser.Read(p)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	return n, classified(cmp.Or(context.Cause(d.ctx), err))
}

// Close implements io.Closer.
func (d *download) Close() error {
	defer d.end(nil)
	return d.ReadCloser.Close()
}

// classified returns an error of a request in a form that is safe to show.
func classified(err error) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	said, status := text.Shown(text.Clip(text.OneLine(err), 500)), 0
	if refusal, is := errors.AsType[*transport.Error](err); is {
		status = refusal.StatusCode
	}
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden:
		return fault.WithHint(fault.New(fault.Denied, "%s", said),
			"check the name, and log in with apptainer registry login, docker login or podman login")
	case http.StatusNotFound:
		return fault.New(fault.NotFound, "%s", said)
	}
	return fault.New(fault.Unavailable, "%s", said)
}

// maxRedirects is the limit of net/http, which the library lifts.
const maxRedirects = 10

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

// apptainerKeys finds credentials where Apptainer does, given the environment.
type apptainerKeys func(string) string

// Resolve implements authn.Keychain.
func (getenv apptainerKeys) Resolve(r authn.Resource) (authn.Authenticator, error) {
	if user := getenv("APPTAINER_DOCKER_USERNAME"); user != "" {
		return &authn.Basic{Username: user, Password: getenv("APPTAINER_DOCKER_PASSWORD")}, nil
	}
	dir := cmp.Or(getenv("APPTAINER_CONFIGDIR"), filepath.Join(cmp.Or(getenv("HOME"), "/"), ".apptainer"))
	path := filepath.Join(dir, "docker-config.json")
	var file struct{ Auths map[string]authn.AuthConfig }
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return authn.Anonymous, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "read %s", path)
	}
	for key, config := range file.Auths {
		if known, err := name.NewRegistry(key); key == authn.DefaultAuthKey && r.RegistryStr() == name.DefaultRegistry ||
			err == nil && known.RegistryStr() == r.RegistryStr() {
			return authn.FromConfig(config), nil
		}
	}
	return authn.Anonymous, nil
}
