package rootfs_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/erofs/go-erofs"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

var must = imagetest.Must

func create(t testing.TB) *os.File {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	t.Cleanup(func() { must(t, f.Close()) })
	return f
}

// flatten takes layers in the form of imagetest.Layer, with a bar between two.
func flatten(t *testing.T, layers string) (*rootfs.Tree, error) {
	tree := rootfs.New(create(t))
	for layer := range strings.SplitSeq(layers, "|") {
		if err := tree.Apply(t.Context(), bytes.NewReader(imagetest.Tar(t, imagetest.Layer(layer)))); err != nil {
			return nil, err
		}
	}
	return tree, nil
}

// listing writes a tree, and returns its files in the same form.
func listing(t testing.TB, tree *rootfs.Tree) string {
	out := create(t)
	must(t, tree.Write(t.Context(), out, func(_, _ int64) {}))
	image, err := erofs.Open(out)
	must(t, err)
	var words []string
	names := map[int64]string{}
	must(t, fs.WalkDir(image, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := e.Info()
		must(t, err)
		var content []byte
		switch number := info.Sys().(*erofs.Stat).Ino; {
		case names[number] != "":
			name += "=>" + names[number]
		case e.IsDir():
			name += "/"
		case e.Type() == fs.ModeSymlink:
			var target string
			target, err = fs.ReadLink(image, name)
			names[number], name = name, name+"->"+target
		default:
			content, err = fs.ReadFile(image, name)
			names[number], name = name, name+"="+string(content)
		}
		words = append(words, name)
		return err
	}))
	return strings.Join(words, " ")
}

func TestApply(t *testing.T) {
	for name, c := range map[string][2]string{
		"a later layer wins":          {"a=1 b=1 | a=2", "a=2 b=1"},
		"directories join":            {"d/ d/a=1 | d/ d/b=2", "d/ d/a=1 d/b=2"},
		"a file replaces a directory": {"d/ d/a=1 | d=2 | d/", "d/"},
		"a whiteout":                  {"d/a=1 d/b=1 e/f/g=1 | d/.wh.a .wh.e .wh.none no/.wh.x", "d/ d/b=1"},
		"spares its own layer":        {"d/a=1 | d/b=2 .wh.d e=2 .wh.e", "d/ d/b=2 e=2"},
		"an opaque directory":         {"d/a=1 d/e/b=1 f=1 | d/e/c=2 d/.wh..wh..opq d/g=2", "d/ d/e/ d/e/c=2 d/g=2 f=1"},
		"an opaque root":              {"a=1 | .wh..wh..opq b=2", "b=2"},
		"hard links":                  {"z=1 d/a=>z | b=>./d/a", "b=1 d/ d/a=>b z=>b"},
		"outlast their target":        {"a=1 b=>a c=>a | .wh.a c=2", "b=1 c=2"},
		"also to a symbolic link":     {"a->nowhere b=>a", "a->nowhere b=>a"},
		"a link among the parents":    {"l->u/l u/l/a=1 | l/b=2 l/.wh.a", "l->u/l u/ u/l/ u/l/b=2"},
		"stays inside":                {"up->../.. x/y->/e | up/a=1 x/y/b=2", "a=1 e/ e/b=2 up->../.. x/ x/y->/e"},
		"and so does a name":          {"../../c=3 /d=4", "c=3 d=4"},
		"a link is replaced":          {"a=1 b->a | b=2", "a=1 b=2"},
	} {
		tree, err := flatten(t, c[0])
		must(t, err)
		if got := listing(t, tree); got != c[1] {
			t.Errorf("%s: %q, want %q", name, got, c[1])
		}
	}
}

func TestApply_Refuses(t *testing.T) {
	for layers, want := range map[string]string{
		"a=>b": "hard link to b", "d/ a=>d": "hard link to d", "a=1 a/b=2": "no directory",
		"a->b b->a a/c=1": "too many symbolic links", ".=1": "the root", "a->": "is empty",
		strings.Repeat("n", 256): "too long", strings.Repeat("n", 256) + "/a": "too long",
		strings.Repeat("d/", 2048) + "a": "too long",
	} {
		if _, err := flatten(t, layers); fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.40s: %v, want %q", layers, err, want)
		}
	}
	var huge bytes.Buffer // has only the header
	must(t, tar.NewWriter(&huge).WriteHeader(&tar.Header{Name: "a", Size: rootfs.MaxBytes + 1}))
	err := rootfs.New(create(t)).Apply(t.Context(), &huge)
	if !strings.Contains(fmt.Sprint(err), "more than 256") {
		t.Errorf("a huge file: %v", err)
	}
}

func TestWrite_LinksNamesInLargeDirectories(t *testing.T) {
	words := []string{"d/", "d/0000=1"}
	for i := 1; i < 1000; i++ {
		words = append(words, fmt.Sprintf("d/%04d=>d/0000", i))
	}
	tree, err := flatten(t, strings.Join(words, " "))
	if must(t, err); listing(t, tree) != strings.Join(words, " ") {
		t.Errorf("%.200s…", listing(t, tree))
	}
}

func TestWrite_AlignsContentAndEndsWithItsContext(t *testing.T) {
	content := strings.Repeat("x", 3<<20)
	tree, err := flatten(t, "a=small b="+content)
	must(t, err)
	out := create(t)
	must(t, tree.Write(t.Context(), out, func(_, _ int64) {}))
	image, err := os.ReadFile(out.Name())
	if at := bytes.Index(image, []byte(content)); err != nil || at < 0 || at%4096 != 0 {
		t.Errorf("the content is at %d, %v", at, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	if err := tree.Write(ctx, create(t), func(_, _ int64) { cancel() }); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancellation: %v", err)
	}
	cancel()
}

// FuzzApply checks that a tree can be written if its layer was accepted.
func FuzzApply(f *testing.F) {
	f.Add(imagetest.Tar(f, imagetest.Layer("d/ d/a=1 b=>d/a c->d c/.wh.a c/e=2")))
	f.Fuzz(func(t *testing.T, layer []byte) {
		if tree := rootfs.New(create(t)); tree.Apply(t.Context(), bytes.NewReader(layer)) == nil {
			must(t, tree.Write(t.Context(), create(t), func(_, _ int64) {}))
		}
	})
}
