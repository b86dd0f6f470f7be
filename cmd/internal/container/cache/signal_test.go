package cache_test

import (
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/source"
)

// pushed returns the name, by its digest, of an image that stops at SIGINT, and the registry that has it.
func pushed(t *testing.T) (string, *httptest.Server) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)
	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: "amd64",
		Config: v1.Config{StopSignal: "SIGINT", Healthcheck: &v1.HealthConfig{Retries: 7}},
	})
	must(t, err)
	tag, err := name.NewTag(strings.TrimPrefix(server.URL, "http://") + "/db:1")
	must(t, err)
	must(t, remote.Write(tag, image))
	digest, err := image.Digest()
	must(t, err)
	return "docker://" + tag.Context().Digest(digest.String()).String(), server
}

func TestGet_KeepsTheStopSignalBesideTheDescription(t *testing.T) {
	r := newRig(t)
	image, server := pushed(t)
	want := func(when, signal string) cache.Entry {
		t.Helper()
		e, err := r.try(t.Context(), image, nil)
		if err != nil || e.StopSignal != signal || (e.SignalUnknown != nil) != (signal == "") || r.conversions.Load() != 1 {
			t.Fatalf("%s: %+v after %d conversions; %v", when, e, r.conversions.Load(), err)
		}
		return e
	}
	dir := filepath.Dir(want("at first", "SIGINT").Path)
	description, err := os.ReadFile(dir + "/image.json")
	if err != nil || strings.Contains(string(description), "SIGINT") {
		t.Errorf("older releases choose another path than %s does; %v", description, err)
	}
	must(t, os.Remove(dir+"/stop-signal"))
	want("in the entry of an older release", "SIGINT")
	server.Close()
	want("without the registry", "SIGINT")
	must(t, os.Remove(dir+"/stop-signal"))
	want("with neither", "")
}

func TestReadService_CompletesTheEntryOfAnOlderRelease(t *testing.T) {
	name, server := pushed(t)
	path, _ := newRig(t).get(name)
	want := func(when string, retries int) {
		t.Helper()
		image, err := source.Open(t.Context(), name, func(string) string { return "" })
		must(t, err)
		e := cache.Entry{Path: path}
		if err := e.ReadService(t.Context(), image); e.Service.Health.Retries != retries || (err != nil) != (retries == 0) {
			t.Errorf("%s: %+v and %v", when, e.Service, err)
		}
		must(t, image.Close())
	}
	want("at first", 7)
	server.Close()
	want("without the registry", 7)
	must(t, os.Remove(filepath.Dir(path)+"/service.json"))
	want("with neither", 0)
}
