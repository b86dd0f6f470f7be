package source

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/erofs/go-erofs"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"fermata/cmd/internal/container/imagetest"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

func fileWith(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(path, content, 0o600))
	return path
}

// filesIn lists a file system in the words of imagetest.Layer.
func filesIn(t *testing.T, image []byte) string {
	files, err := erofs.Open(bytes.NewReader(image))
	must(t, err)
	var words []string
	must(t, fs.WalkDir(files, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			words = append(words, path+"/")
			return err
		}
		content, err := fs.ReadFile(files, path)
		words = append(words, path+"="+string(content))
		return err
	}))
	return strings.Join(words[1:], " ")
}

func TestOpen_ReadsAnOCISIFWithTarLayers(t *testing.T) {
	l := imagetest.NewLayout(t)
	l.Add("a", solver, imagetest.Layer("more=1"))
	want, content, _, err := convert(t, l.Dir)
	must(t, err)
	path := l.OCISIF()
	if root, got, _, err := convert(t, path); err != nil || !reflect.DeepEqual(root, want) || !bytes.Equal(got, content) {
		t.Errorf("%+v, %v; it differs from %+v", root, err, want)
	}
	info, err := os.Stat(path)
	must(t, err)
	must(t, os.Truncate(path, info.Size()-1))
	if _, _, quick, err := convert(t, path); fault.ClassOf(err) != fault.Corrupt || !quick {
		t.Errorf("a truncated one: %v", err)
	}
}

func TestWrite_StacksLayersOfSquashfsAsAnOverlayDoes(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	upper := imagetest.Layer("opaque/ gone etc/ etc/a etc/c=2 opaque/b=2 swap=2")
	upper[0].PAXRecords = map[string]string{"SCHILY.xattr.trusted.overlay.opaque": "y"}
	upper[1].Typeflag, upper[3].Typeflag = tar.TypeChar, tar.TypeChar
	l := imagetest.NewLayout(t)
	m := l.Image("amd64", imagetest.SquashfsLayer,
		imagetest.Layer("etc/ etc/a=1 etc/b=1 gone/ gone/a=1 opaque/ opaque/a=1 swap/ swap/a=1"), upper)
	l.Tag("a", imagetest.Document(l, types.OCIManifestSchema1, m))
	pushed := serve(t, l, unchanged) + ":a"
	for _, name := range []string{l.OCISIF(), pushed} {
		root, content, _, err := convert(t, name)
		if must(t, err); root.IsApptainer() || root.Process.Dir != "/w" {
			t.Errorf("%s: %+v", name, root)
		}
		if got := filesIn(t, content); got != "etc/ etc/b=1 etc/c=2 opaque/ opaque/b=2 swap=2" {
			t.Errorf("%s has %s", name, got)
		}
	}
	layer, err := os.ReadFile(l.Path(m.Layers[0]))
	must(t, err)
	layer[96] ^= 1 // in the content of a file, for which Squashfs has no checksum
	must(t, os.WriteFile(l.Path(m.Layers[0]), layer, 0o600))
	for _, name := range []string{l.Dir, pushed} {
		if _, _, _, err := convert(t, name); fault.ClassOf(err) != fault.Corrupt {
			t.Errorf("%s with a damaged layer: %v", name, err)
		}
	}
}

func TestOpen_TakesTheProcessOfEnroot(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	entries := imagetest.Layer("etc/ etc/environment etc/rc bin/ bin/bash=1")
	entries[1].Content = "# A=1\nB=two words\n  C=\"quoted\" \nnot a name=1\nENROOT_X=1\nD=1\nD=${D}${NONE}$B=\n"
	entries[2].Content = "mkdir -p \"/my work\" 2> /dev/null\ncd \"/my work\" && unset OLDPWD || exit 1\nexec 'solve'\n"
	image := imagetest.Squashfs(t, entries, "-comp", "lzo", "-noD")
	path := fileWith(t, image)
	root, content, _, err := convert(t, path)
	want := Root{Digest: fmt.Sprintf("%x", sha256.Sum256(image)), FileSystem: "erofs", Process: Process{
		Entrypoint: []string{"/bin/bash", "/etc/rc"}, Env: []string{"B=two words", "C=quoted", "D=1$B="}, Dir: "/my work",
	}}
	if must(t, err); !reflect.DeepEqual(root, want) || !strings.HasPrefix(filesIn(t, content), "bin/ bin/bash=1 etc/ ") {
		t.Errorf("%+v with %s", root, filesIn(t, content))
	}

	opened, err := Open(t.Context(), path, nil)
	must(t, err)
	must(t, os.WriteFile(path, append(image, 0), 0o600))
	if _, _, err := write(t, opened); fault.ClassOf(err) != fault.Busy {
		t.Errorf("one that was written meanwhile: %v", err)
	}
	_, _, quick, err := convert(t, fileWith(t, image[:200]))
	if !strings.Contains(fmt.Sprint(err), "truncated") || !quick {
		t.Errorf("a truncated one: %v", err)
	}
	foreign := imagetest.Layer("bin/ bin/sh->dash bin/dash=\x7fELF\x02\x01" + strings.Repeat("\x00", 12) + "\xb7\x00")
	_, _, _, err = convert(t, fileWith(t, imagetest.Squashfs(t, foreign)))
	if !strings.Contains(fmt.Sprint(err), "aarch64") {
		t.Errorf("one for Arm: %v", err)
	}
}

func TestOpen_TakesAnImageOfSingularity2ForASIF(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	image := imagetest.Squashfs(t, imagetest.Layer(".singularity.d/ .singularity.d/runscript=1"))
	for _, before := range []string{"", "#!/usr/bin/env run-singularity\n"} {
		root, content, _, err := convert(t, fileWith(t, append([]byte(before), image...)))
		if err != nil || !root.IsApptainer() || !bytes.Equal(content, image) {
			t.Errorf("after %q: %+v, %d of %d bytes, %v", before, root, len(content), len(image), err)
		}
	}
	image = imagetest.Squashfs(t, imagetest.Layer(".singularity.d/ .singularity.d/runscript=1 etc/ etc/rc=1"))
	if root, _, _, err := convert(t, fileWith(t, image)); err != nil || root.IsApptainer() {
		t.Errorf("one of enroot: %+v, %v", root, err)
	}
}
