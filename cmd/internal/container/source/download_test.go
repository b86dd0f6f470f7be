package source

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

func unchanged(_ *http.Request, _ http.Header, data []byte) []byte { return data }

// oddRegistry has an image of two layers, and lets a test answer for the second. The tests of the command have a real
// registry.
type oddRegistry struct {
	name     string
	layers   []v1.Descriptor
	want     []byte
	requests atomic.Int32 // for any layer
}

const noiseBytes = 256 << 10

func newOddRegistry(t *testing.T, second func(w http.ResponseWriter, r *http.Request, layer []byte)) *oddRegistry {
	noise, random := imagetest.Layer("noise"), rand.NewChaCha8([32]byte{})
	content, err := io.ReadAll(io.LimitReader(random, noiseBytes))
	must(t, err)
	noise[0].Content = string(content)
	l := imagetest.NewLayout(t)
	o := &oddRegistry{layers: l.Add("a", solver, noise).Layers}
	_, o.want, _, err = convert(t, l.Dir)
	must(t, err)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		d := l.Index.Manifests[0]
		if _, hex, is := strings.Cut(r.URL.Path, "sha256:"); is {
			d.Digest.Hex = hex
		}
		if d.Digest == o.layers[0].Digest || d.Digest == o.layers[1].Digest {
			o.requests.Add(1)
		}
		if data, _ := os.ReadFile(l.Path(d)); d.Digest == o.layers[1].Digest {
			second(w, r, data)
		} else {
			whole(w, r, data)
		}
	}))
	t.Cleanup(server.Close)
	o.name = "docker://" + server.Listener.Addr().String() + "/solver@" + l.Index.Manifests[0].Digest.String()
	return o
}

func whole(w http.ResponseWriter, r *http.Request, data []byte) {
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
}

func (o *oddRegistry) open(t *testing.T, keepIn string) Image {
	image, err := Open(t.Context(), o.name, func(name string) string {
		return map[string]string{"APPTAINER_DOCKER_USERNAME": "alice", "APPTAINER_DOCKER_PASSWORD": "secret"}[name]
	})
	must(t, err)
	KeepIn(image, keepIn)
	return image
}

func (o *oddRegistry) pull(t *testing.T, keepIn string) error {
	_, got, err := write(t, o.open(t, keepIn))
	if err == nil && !bytes.Equal(got, o.want) {
		t.Error("the image has other bytes")
	}
	return err
}

// cutAfter ends the connection after some bytes of an answer.
type cutAfter struct {
	http.ResponseWriter
	left int
}

func (c *cutAfter) Write(p []byte) (int, error) {
	n, err := c.ResponseWriter.Write(p[:min(len(p), c.left)])
	if c.left -= n; c.left == 0 {
		_ = http.NewResponseController(c.ResponseWriter).Flush()
		panic(http.ErrAbortHandler)
	}
	return n, err
}

func TestDownload_GoesOnWithEachKindOfServer(t *testing.T) {
	type (
		answer  = http.ResponseWriter
		request = *http.Request
	)
	for kind, later := range map[string]func(n int, w answer, r request, layer []byte){
		"cuts very often": func(_ int, w answer, r request, layer []byte) { whole(&cutAfter{w, 9000}, r, layer) },
		"ignores ranges":  func(_ int, w answer, _ request, layer []byte) { _, _ = w.Write(layer) },
		"refuses ranges": func(_ int, w answer, r request, layer []byte) {
			if r.Header.Get("Range") != "" {
				w.WriteHeader(http.StatusNotImplemented)
			}
			_, _ = w.Write(layer)
		},
		"begins earlier": func(_ int, w answer, r request, layer []byte) {
			r.Header.Set("Range", "bytes=7-")
			whole(w, r, layer)
		},
		"ends early in good order": func(n int, w answer, _ request, layer []byte) {
			_, _ = w.Write(layer[:min(n*100_000, len(layer))])
		},
		"is busy for a while": func(n int, w answer, r request, layer []byte) {
			if n < 5 {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			whole(w, r, layer)
		},
	} {
		var n atomic.Int32
		o := newOddRegistry(t, func(w answer, r request, layer []byte) {
			if n.Add(1) == 1 {
				whole(&cutAfter{w, 1000}, r, layer)
			}
			later(int(n.Load())-1, w, r, layer)
		})
		if err := o.pull(t, ""); err != nil {
			t.Errorf("a server that %s: %v", kind, err)
		}
	}
}

func TestDownload_EndsAnAnswerThatFallsSilent(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	defer server.Close()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
	must(t, err)
	answer, err := (&fragile{server.Client().Transport, time.Millisecond}).RoundTrip(request)
	must(t, err)
	_, err = io.ReadAll(answer.Body)
	if must(t, answer.Body.Close()); !(&registry{answered: true}).mayPass(err) {
		t.Error(err)
	}
}

func TestDownload_GoesOnFromWhatIsKept(t *testing.T) {
	var down atomic.Bool
	var ranges atomic.Value
	o := newOddRegistry(t, func(w http.ResponseWriter, r *http.Request, layer []byte) {
		if ranges.Store(r.Header.Get("Range")); !down.Load() {
			whole(w, r, layer)
		} else if ranges.Load() == "" {
			whole(&cutAfter{w, 100_000}, r, layer)
		} else {
			panic(http.ErrAbortHandler)
		}
	})
	for _, c := range []struct {
		what     string
		change   func(first, second string) error
		requests int32
		last     string
	}{
		{"nothing", func(_, _ string) error { return nil }, 1, "bytes=100000-"},
		{"zeros after a crash", func(_, second string) error { return os.Truncate(second, 110_000) }, 2, ""},
		{"a spoilt layer", func(first, _ string) error {
			return os.WriteFile(first, make([]byte, o.layers[0].Size), 0o600)
		}, 2, "bytes=100000-"},
	} {
		dir := filepath.Join(t.TempDir(), "layers")
		down.Store(true)
		if err := o.pull(t, dir); fault.ClassOf(err) != fault.Unavailable || !strings.Contains(fault.HintOf(err), "again") {
			t.Fatal(err)
		}
		must(t, c.change(filepath.Join(dir, o.layers[0].Digest.Hex), filepath.Join(dir, o.layers[1].Digest.Hex)))
		down.Store(false)
		o.requests.Store(0)
		if err := o.pull(t, dir); err != nil || o.requests.Load() > c.requests || ranges.Load() != c.last {
			t.Errorf("%s: %d requests, the last for %q; %v", c.what, o.requests.Load(), ranges.Load(), err)
		}
	}
}

func TestDownload_KeepsNoDamagedLayer(t *testing.T) {
	o := newOddRegistry(t, func(w http.ResponseWriter, r *http.Request, layer []byte) {
		layer[4]++ // the time in the header, which gzip does not check
		whole(w, r, layer)
	})
	dir := t.TempDir()
	err := o.pull(t, dir)
	_, missing := os.Stat(filepath.Join(dir, o.layers[1].Digest.Hex))
	if fault.ClassOf(err) != fault.Corrupt || missing == nil {
		t.Errorf("%v; its file: %v", err, missing)
	}
}

// Locks may be for each node, and then whoever ends first removes the directory under the others.
func TestDownload_SharesWhatIsKeptWithoutLocks(t *testing.T) {
	o := newOddRegistry(t, func(w http.ResponseWriter, r *http.Request, layer []byte) {
		whole(&cutAfter{w, 30_000}, r, layer)
	})
	dir := filepath.Join(t.TempDir(), "layers")
	var commands sync.WaitGroup
	for range 6 {
		commands.Go(func() {
			if err := o.pull(t, dir); err != nil {
				t.Error(err)
			}
			_ = os.RemoveAll(dir)
		})
	}
	commands.Wait()
}

func TestWrite_NeedsNoRoomToKeepLayers(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS) // so it may mount, too
	o, dir := newOddRegistry(t, whole), t.TempDir()
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", noiseBytes*3/2)))
	defer func() { must(t, syscall.Unmount(dir, 0)) }()
	create := func(dir string) *os.File {
		f, err := os.CreateTemp(dir, "")
		must(t, err)
		return f
	}
	to, image := rootfs.Target{Image: create(dir), Scratch: create(t.TempDir())}, o.open(t, dir+"/layers")
	_, err := image.Write(t.Context(), to, func(string, int64, int64) {})
	for _, c := range []io.Closer{to.Image, to.Scratch, image} {
		must(t, c.Close())
	}
	if got, _ := os.ReadFile(to.Image.Name()); err != nil || !bytes.Equal(got, o.want) {
		t.Errorf("%d of %d bytes; %v", len(got), len(o.want), err)
	}
}

func TestDownload_TakesNoCredentialsToAnotherServer(t *testing.T) {
	var layer, seen atomic.Value
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if given := r.Header.Get("Authorization"); given != "" {
			seen.Store(given)
		}
		whole(&cutAfter{w, 100_000}, r, layer.Load().([]byte))
	}))
	defer store.Close()
	o := newOddRegistry(t, func(w http.ResponseWriter, r *http.Request, data []byte) {
		if user, _, _ := r.BasicAuth(); user != "alice" {
			t.Errorf("the registry gets the user %q", user)
		}
		layer.Store(data)
		http.Redirect(w, r, store.URL, http.StatusTemporaryRedirect)
	})
	if err := o.pull(t, ""); err != nil || seen.Load() != nil {
		t.Errorf("the store has seen %v; %v", seen.Load(), err)
	}
}

func TestDownload_RenewsATokenThatExpiresBetweenTwoRanges(t *testing.T) {
	o := newOddRegistry(t, func(w http.ResponseWriter, r *http.Request, layer []byte) {
		whole(&cutAfter{w, 100_000}, r, layer)
	})
	address, _, _ := strings.Cut(strings.TrimPrefix(o.name, "docker://"), "/")
	behind := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	behind.ErrorLog, behind.FlushInterval = log.New(io.Discard, "", 0), -1
	var token atomic.Int32 // each serves one request
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch user, _, _ := r.BasicAuth(); {
		case r.URL.Path == "/token" && user == "alice":
			_, _ = fmt.Fprintf(w, `{"token": "%d"}`, token.Load())
		case r.Header.Get("Authorization") == fmt.Sprint("Bearer ", token.Load()):
			token.Add(1)
			behind.ServeHTTP(w, r)
		default:
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer front.Close()
	o.name = strings.Replace(o.name, address, front.Listener.Addr().String(), 1)
	must(t, o.pull(t, ""))
}

// This sends nothing.
func TestNotInwards(t *testing.T) {
	to := func(host string) *http.Request { return &http.Request{URL: &url.URL{Host: host}} }
	for host, allowed := range map[string]bool{
		"10.0.0.1:9000": true, "store.example": true, "192.0.2.1": true,
		"10.0.0.2": false, "127.1": false, "0x7f000001": false, "[::ffff:127.0.0.1]": false, "[fe80::1]": false,
	} {
		if err := notInwards(to(host), []*http.Request{to("10.0.0.1")}); (err == nil) != allowed {
			t.Errorf("%s: %v", host, err)
		}
	}
}
