package container_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/verb"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// cutter is a proxy that ends each connection after some bytes, and holds all back when it has no more credit.
type cutter struct {
	address      string
	sent, credit atomic.Int64
}

func newCutter(t *testing.T, registry string, after int64) *cutter {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	c := &cutter{address: listener.Addr().String()}
	var all sync.WaitGroup
	t.Cleanup(func() {
		must(t, listener.Close())
		all.Wait()
	})
	all.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			all.Go(func() {
				defer func() { _ = client.Close() }()
				server, err := net.Dial("tcp", registry)
				if err != nil {
					return
				}
				defer context.AfterFunc(t.Context(), func() { _ = client.Close() })()
				all.Go(func() {
					_, _ = io.Copy(server, client)
					_ = server.Close()
				})
				if _, err = io.CopyN(counting{client, c}, server, after); errors.Is(err, errNoCredit) {
					<-t.Context().Done()
				}
			})
		}
	})
	return c
}

var errNoCredit = errors.New("no credit")

type counting struct {
	to io.Writer
	*cutter
}

func (c counting) Write(p []byte) (int, error) {
	if c.credit.Add(-int64(len(p))) < 0 {
		return 0, errNoCredit
	}
	c.sent.Add(int64(len(p)))
	return c.to.Write(p)
}

func TestPull_ArrivesThroughAProxyThatCutsAndAcrossCommands(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	const layerBytes = 1 << 20
	l, home, registry := imagetest.NewLayout(t), t.TempDir(), serveRegistry(t)
	var layers [][]imagetest.Entry
	for i := range 3 {
		noise, err := io.ReadAll(io.LimitReader(rand.NewChaCha8([32]byte{byte(i)}), layerBytes))
		must(t, err)
		layers = append(layers, imagetest.Layer(fmt.Sprint("noise", i)))
		layers[i][0].Content = string(noise)
	}
	second := l.Add("v1", layers...).Layers[1].Digest.Hex
	run(t, "skopeo", "--insecure-policy", "copy", "--dest-tls-verify=false", "--dest-creds", "alice:secret",
		"oci:"+l.Dir+":v1", "docker://"+registry+"/solver:v1")

	// Apptainer's password is out of date, and must not hide Podman's.
	proxy := newCutter(t, registry, 100_000)
	env := map[string]string{
		"APPTAINER_DOCKER_USERNAME": "alice", "APPTAINER_DOCKER_PASSWORD": "old", "REGISTRY_AUTH_FILE": home + "/auth.json",
	}
	proxy.credit.Store(1 << 30)
	run(t, "skopeo", "login", "--tls-verify=false", "--authfile", home+"/auth.json", "-u", "alice", "-p", "secret",
		proxy.address)
	pullInto := func(ctx context.Context, cache, source string) (digest string, _ error) {
		var stdout bytes.Buffer
		root := &cobra.Command{Use: app.Name, SilenceErrors: true, SilenceUsage: true}
		root.AddCommand(containerCommand(&verb.Operator{Env: &app.Env{
			Stdout: &stdout, Stderr: io.Discard, Getenv: func(name string) string { return env[name] },
		}}))
		root.SetArgs([]string{"container", "pull", source, "--cache", cache, "-o", "json"})
		var pulled struct{ SHA256 string }
		err := errors.Join(root.ExecuteContext(ctx), json.Unmarshal(stdout.Bytes(), &pulled))
		return pulled.SHA256, err
	}
	cache, remote := t.TempDir(), "docker://"+proxy.address+"/solver:v1"
	matches := func(pattern string) []string {
		paths, err := filepath.Glob(cache + "/*/" + pattern)
		must(t, err)
		return paths
	}
	interrupted := func() {
		proxy.credit.Store(layerBytes * 7 / 4)
		ctx, interrupt := context.WithCancel(t.Context())
		var command sync.WaitGroup
		defer command.Wait()
		defer interrupt()
		command.Go(func() { _, _ = pullInto(ctx, cache, remote) })
		waittest.Until(t, time.Minute, "half of the second layer has arrived", func() bool {
			for _, path := range matches(".new-*/" + second) {
				info, err := os.Stat(path)
				return err == nil && info.Size() > layerBytes/2
			}
			return false
		})
	}

	interrupted()
	old := time.Now().Add(-49 * time.Hour)
	must(t, os.Chtimes(matches(".new-*")[0], old, old))
	want, err := pullInto(t.Context(), cache, l.Dir)
	if must(t, err); len(matches(".new-*")) > 0 {
		t.Errorf("abandoned layers stay: %s", matches(".new-*"))
	}

	interrupted()
	proxy.credit.Store(1 << 30)
	proxy.sent.Store(0)
	got, err := pullInto(t.Context(), cache, remote)
	if sent := proxy.sent.Load(); err != nil || got != want || sent > layerBytes*8/5 || len(matches(".new-*")) > 0 {
		t.Errorf("%s instead of %s, after %d more bytes, and with %s left; %v", got, want, sent, matches(".new-*"), err)
	}
}
