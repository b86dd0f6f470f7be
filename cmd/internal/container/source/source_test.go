package source

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apptainer/sif/v2/pkg/sif"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

var (
	must   = imagetest.Must
	solver = imagetest.Layer("solve=" + strings.Repeat("program", 1000))
)

// convert returns the file system of an image. quick says that Open has refused it.
func convert(t *testing.T, name string) (root Root, content []byte, quick bool, _ error) {
	image, err := Open(t.Context(), name, func(string) string { return "" })
	if err != nil {
		return root, nil, true, err
	}
	root, content, err = write(t, image)
	return root, content, false, err
}

// write closes the image. It does not wait for a registry.
func write(t *testing.T, image Image) (root Root, content []byte, err error) {
	defer func() { must(t, image.Close()) }()
	if i, is := image.(*pinned); is {
		i.pauses = make([]time.Duration, len(pauses))
	}
	var files [2]*os.File
	for i := range files {
		files[i], err = os.Create(filepath.Join(t.TempDir(), "file"))
		must(t, err)
		defer func() { must(t, files[i].Close()) }()
	}
	to := rootfs.Target{Image: files[0], Scratch: files[1]}
	if root, err = image.Write(t.Context(), to, func(string, int64, int64) {}); err != nil {
		return root, nil, err
	}
	content, err = os.ReadFile(files[0].Name())
	return root, content, err
}

func archiveOf(t *testing.T, dir string) string {
	path := filepath.Join(t.TempDir(), "image.tar")
	must(t, exec.CommandContext(t.Context(), "tar", "-C", dir, "-cf", path, ".").Run())
	return path
}

func indexOf(l *imagetest.Layout, architectures ...string) v1.Descriptor {
	index := v1.IndexManifest{SchemaVersion: 2}
	for _, a := range architectures {
		d := imagetest.Document(l, types.OCIManifestSchema1, l.Image(a, types.OCILayer, solver))
		d.Platform = &v1.Platform{OS: "linux", Architecture: a}
		index.Manifests = append(index.Manifests, d)
	}
	return imagetest.Document(l, types.OCIImageIndex, index)
}

func TestOpen_GivesTheSameBytesForEachForm(t *testing.T) {
	l := imagetest.NewLayout(t)
	m := l.Add("gzip", solver)
	want, content, _, err := convert(t, l.Dir)
	if must(t, err); want.Digest != m.Config.Digest.Hex || !slices.Equal(want.Process.Entrypoint, []string{"/solve"}) {
		t.Fatalf("%+v", want)
	}
	for tag, kind := range map[string]types.MediaType{"zstd": types.OCILayerZStd, "plain": types.OCIUncompressedLayer} {
		l.Tag(tag, imagetest.Document(l, types.OCIManifestSchema1, l.Image("amd64", kind, solver)))
	}
	l.Tag("both", indexOf(l, "arm64", "amd64"))
	for _, name := range []string{
		"oci:" + l.Dir + ":zstd", "oci://" + l.Dir + ":plain", "oci:" + l.Dir + ":both",
		"oci-archive:" + archiveOf(t, l.Dir) + ":gzip",
	} {
		if root, got, _, err := convert(t, name); err != nil || root.Digest != want.Digest || !bytes.Equal(got, content) {
			t.Errorf("%s: %+v, %v; it differs from %+v", name, root, err, want)
		}
	}
}

func TestOpen_CopiesThePartitionOfASIF(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a:b.sif")
	imagetest.WriteSIF(t, path, sif.FsSquash, "amd64", "hsqs and more")
	root, content, _, err := convert(t, path)
	if err != nil || root.FileSystem != "squashfs" || len(content) != 4096 || !bytes.HasPrefix(content, []byte("hsqs")) {
		t.Errorf("%+v, %d bytes, %v", root, len(content), err)
	}
	image, err := Open(t.Context(), path, nil)
	must(t, err)
	defer func() { must(t, image.Close()) }()
	imagetest.WriteSIF(t, path, sif.FsSquash, "amd64", "hsqs, rebuilt")
	to, err := os.Create(path + ".copy")
	must(t, err)
	_, err = image.Write(t.Context(), rootfs.Target{Image: to}, func(string, int64, int64) {})
	if must(t, to.Close()); fault.ClassOf(err) != fault.Busy {
		t.Errorf("a SIF that was rebuilt meanwhile: %v", err)
	}
}

func TestOpen_Refuses(t *testing.T) {
	file := func(content string) string {
		path := filepath.Join(t.TempDir(), "image")
		must(t, os.WriteFile(path, []byte(content), 0o600))
		return path
	}
	aSIF := func(kind sif.FSType, architecture string) string {
		path := file("")
		imagetest.WriteSIF(t, path, kind, architecture, strings.Repeat("hsqs", 1000))
		return path
	}
	shorter := func(path string, by int64) string {
		info, err := os.Stat(path)
		must(t, err)
		must(t, os.Truncate(path, info.Size()-by))
		return path
	}
	changed := func(change func(*imagetest.Layout, *v1.Manifest)) string {
		l := imagetest.NewLayout(t)
		m := l.Image("amd64", types.OCIUncompressedLayer, solver)
		change(l, &m)
		l.Tag("a", imagetest.Document(l, m.MediaType, m))
		return l.Dir
	}
	type (
		layout   = *imagetest.Layout
		manifest = *v1.Manifest
	)
	sound := changed(func(layout, manifest) {})
	spoilt := func(at int64, with string) string {
		path := aSIF(sif.FsSquash, "amd64")
		data, err := os.ReadFile(path)
		if must(t, err); at < 0 {
			at = int64(bytes.Index(data, []byte("hsqs")))
		}
		copy(data[at:], with)
		return file(string(data))
	}
	foreign := imagetest.NewLayout(t)
	foreign.Tag("a", indexOf(foreign, "arm64", "riscv64"))
	for _, c := range []struct {
		class      fault.Class
		says, name string
	}{
		{fault.NotFound, "no such file", "debian:12"},
		{fault.Invalid, "from library", "library://debian"},
		{fault.Invalid, "is no SIF", file("<html>")},
		{fault.Invalid, "is no SIF", t.TempDir()},
		{fault.Invalid, "gunzip", file("\x1f\x8b")},
		{fault.Invalid, "gunzip", file("\x50\x2a\x4d\x18")},
		{fault.Invalid, "ext3", file("#!/usr/bin/env run-singularity\n" + strings.Repeat("\x00", 1080) + "\x53\xef")},
		{fault.Corrupt, "Squashfs is damaged", file("hsqs")},
		{fault.Mismatch, "does not say for which", changed(func(l layout, m manifest) { *m = l.Image("", types.OCILayer) })},
		{fault.Invalid, "overlay seal", changed(func(_ layout, m manifest) { m.Layers[0].MediaType = overlayLayer })},
		{fault.Invalid, "no regular file", os.DevNull},
		{fault.Mismatch, "linux/arm64", aSIF(sif.FsSquash, "arm64")},
		{fault.Invalid, "encrypted", aSIF(sif.FsEncryptedSquashfs, "amd64")},
		{fault.Invalid, "not Squashfs", aSIF(sif.FsExt3, "amd64")},
		{fault.Corrupt, "truncated", shorter(aSIF(sif.FsSquash, "amd64"), 1)},
		{fault.Corrupt, "truncated", shorter(aSIF(sif.FsSquash, "amd64"), 20_000)},
		{fault.Corrupt, "truncated", shorter(archiveOf(t, sound), 12_000+77)},
		{fault.Corrupt, "header is damaged", spoilt(96, strings.Repeat("\xff", 16))},
		{fault.Corrupt, "file system is damaged", spoilt(-1, "\x00")},
		{fault.NotFound, "no image b", "oci:" + sound + ":b"},
		{fault.Mismatch, "linux/arm64, linux/riscv64", foreign.Dir},
		{fault.Mismatch, "linux/arm64", changed(func(l layout, m manifest) { *m = l.Image("arm64", types.OCILayer) })},
		{fault.Invalid, "several images", changed(func(l layout, _ manifest) { l.Add("b") })},
		{fault.Invalid, "encrypted", changed(func(_ layout, m manifest) { m.Layers[0].MediaType += "+encrypted" })},
		{fault.Invalid, "no container image", changed(func(_ layout, m manifest) { m.Config.MediaType = "a/chart" })},
		{fault.Corrupt, "truncated", changed(func(l layout, m manifest) { shorter(l.Path(m.Layers[0]), 1) })},
		{fault.Corrupt, "is missing", changed(func(l layout, m manifest) { must(t, os.Remove(l.Path(m.Layers[0]))) })},
		{fault.Corrupt, "0 layers", changed(func(_ layout, m manifest) { m.Layers = nil })},
		{fault.Invalid, "more than 256", changed(func(l layout, m manifest) {
			m.Layers[0].Size = 1 << 40
			must(t, os.Truncate(l.Path(m.Layers[0]), m.Layers[0].Size))
		})},
	} {
		_, _, quick, err := convert(t, c.name)
		if fault.ClassOf(err) != c.class || !strings.Contains(fmt.Sprint(err), c.says) || !quick {
			t.Errorf("%v (%s, at once: %t), want %s and %q", err, fault.ClassOf(err), quick, c.class, c.says)
		}
	}
}

func TestWrite_NoticesADamagedLayer(t *testing.T) {
	for _, kind := range []types.MediaType{types.OCIUncompressedLayer, types.OCILayer, types.OCILayerZStd} {
		l := imagetest.NewLayout(t)
		m := l.Image("amd64", kind, solver)
		l.Tag("a", imagetest.Document(l, m.MediaType, m))
		data, err := os.ReadFile(l.Path(m.Layers[0]))
		must(t, err)
		data[len(data)/2] ^= 1
		must(t, os.WriteFile(l.Path(m.Layers[0]), data, 0o600))
		if _, _, _, err := convert(t, l.Dir); fault.ClassOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestWrite_StopsReadingALayerThatItRefuses(t *testing.T) {
	l := imagetest.NewLayout(t)
	l.Add("a", imagetest.Layer("a=>missing b="+strings.Repeat("x", 4*aheadBytes)))
	if _, _, _, err := convert(t, l.Dir); fault.ClassOf(err) != fault.Invalid {
		t.Error(err)
	}
}

// serve answers as a registry with the first image of a layout as solver:a. change may alter each answer. It returns
// the name of the repository.
func serve(t *testing.T, l *imagetest.Layout, change func(*http.Request, http.Header, []byte) []byte) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		d := l.Index.Manifests[0]
		if _, hex, is := strings.Cut(r.URL.Path, "sha256:"); is {
			d.Digest.Hex = hex
		}
		data, _ := os.ReadFile(l.Path(d))
		w.Header().Set("Content-Length", fmt.Sprint(len(data)))
		w.Header().Set("Content-Type", string(d.MediaType))
		w.Header().Set("Docker-Content-Digest", d.Digest.String())
		_, _ = w.Write(change(r, w.Header(), data))
	}))
	t.Cleanup(server.Close)
	return "docker://" + server.Listener.Addr().String() + "/solver"
}

// A cache needs only the identity.
func TestOpen_AsksARegistryOnlyForTheDigestOfATag(t *testing.T) {
	l := imagetest.NewLayout(t)
	l.Tag("a", indexOf(l, "arm64", "amd64"))
	_, content, _, err := convert(t, l.Dir)
	must(t, err)
	top := l.Index.Manifests[0].Digest
	for _, c := range []struct{ reference, withheld, want string }{
		{":a", "", "GET /v2/, HEAD /v2/solver/manifests/a"},
		{":a", "Docker-Content-Digest", "GET /v2/, HEAD /v2/solver/manifests/a, GET /v2/solver/manifests/a"},
		{"@" + top.String(), "", ""},
		{":moved@" + top.String(), "", ""},
	} {
		requests := make(chan string, 100)
		name := serve(t, l, func(r *http.Request, h http.Header, data []byte) []byte {
			requests <- r.Method + " " + r.URL.Path
			h.Del(c.withheld)
			return data
		}) + c.reference
		image, err := Open(t.Context(), name, func(string) string { return "" })
		must(t, err)
		identity, asked := image.Identity(), []string(nil)
		for must(t, image.Close()); len(requests) > 0; {
			asked = append(asked, <-requests)
		}
		if identity != top.Hex || strings.Join(asked, ", ") != c.want {
			t.Errorf("%s is %s after %q, want %s after %q", name, identity, asked, top.Hex, c.want)
		}
		if _, got, _, err := convert(t, name); err != nil || !bytes.Equal(got, content) {
			t.Errorf("%s gives other bytes than its layout; %v", name, err)
		}
	}
}

// Otherwise a cache would keep another image under the digest.
func TestWrite_RefusesAManifestWithAnotherDigest(t *testing.T) {
	l := imagetest.NewLayout(t)
	l.Add("a", solver)
	l.Add("b", imagetest.Layer("other=program"))
	other, err := os.ReadFile(l.Path(l.Index.Manifests[1]))
	must(t, err)
	for _, kind := range []types.MediaType{types.OCIManifestSchema1, types.DockerManifestSchema1Signed} {
		name := serve(t, l, func(r *http.Request, h http.Header, data []byte) []byte {
			if !strings.Contains(r.URL.Path, "manifests") {
				return data
			}
			h.Set("Content-Type", string(kind))
			h.Set("Content-Length", fmt.Sprint(len(other)))
			return other
		})
		if _, _, _, err := convert(t, name+":a"); !strings.Contains(fmt.Sprint(err), l.Index.Manifests[0].Digest.Hex) {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

// A connection that breaks says nothing about the image.
func TestWrite_BlamesNoLayerThatItCouldNotRead(t *testing.T) {
	l := imagetest.NewLayout(t)
	m := l.Add("a", solver)
	_, _, _, err := convert(t, serve(t, l, func(r *http.Request, _ http.Header, data []byte) []byte {
		if strings.HasSuffix(r.URL.Path, m.Layers[0].Digest.Hex) {
			return data[:len(data)/2]
		}
		return data
	})+":a")
	if fault.ClassOf(err) != fault.Unavailable || !strings.Contains(fmt.Sprint(err), "layer 1") {
		t.Errorf("%v (%s)", err, fault.ClassOf(err))
	}
}

func TestOpen_FollowsNoRedirectForEver(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "manifests") {
			http.Redirect(w, r, r.URL.Path, http.StatusFound)
		}
	}))
	defer server.Close()
	_, _, _, err := convert(t, "docker://"+server.Listener.Addr().String()+"/solver")
	if !strings.Contains(fmt.Sprint(err), "redirects") {
		t.Error(err)
	}
}

func TestOnlyTLS_SendsNothingInPlain(t *testing.T) {
	// Without a transport below it, a request that passed would end in a panic, and not on a network.
	if _, err := (onlyTLS{}).RoundTrip(httptest.NewRequest(http.MethodGet, "http://10.1.2.3/v2/", nil)); err == nil {
		t.Error("a request has passed")
	}
}
