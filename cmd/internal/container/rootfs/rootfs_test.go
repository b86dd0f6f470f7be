package rootfs_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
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

// newTree returns a tree and its image.
func newTree(t testing.TB, e rootfs.Edition) (*rootfs.Tree, *os.File) {
	to := rootfs.Target{Image: create(t), Scratch: create(t), Edition: e}
	tree, err := rootfs.New(to)
	must(t, err)
	t.Cleanup(tree.Close)
	return tree, to.Image
}

func convert(t testing.TB, e rootfs.Edition, layers ...[]imagetest.Entry) (image []byte, corrected bool, _ error) {
	tree, file := newTree(t, e)
	defer tree.Close()
	for _, layer := range layers {
		if err := tree.Apply(t.Context(), bytes.NewReader(imagetest.Tar(t, layer))); err != nil {
			return nil, false, err
		}
	}
	must(t, tree.Finish(t.Context()))
	image, err := os.ReadFile(file.Name())
	return image, tree.Corrected(), err
}

// parse takes layers in the form of imagetest.Layer, with a bar between two.
func parse(words string) (layers [][]imagetest.Entry) {
	for layer := range strings.SplitSeq(words, "|") {
		layers = append(layers, imagetest.Layer(layer))
	}
	return layers
}

func flatten(t *testing.T, layers string) ([]byte, error) {
	image, _, err := convert(t, rootfs.Current, parse(layers)...)
	return image, err
}

// listing returns the files of an image in the same form.
func listing(t testing.TB, written []byte) string {
	image, err := erofs.Open(bytes.NewReader(written))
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
		image, err := flatten(t, c[0])
		must(t, err)
		if got := listing(t, image); got != c[1] {
			t.Errorf("%s: %q, want %q", name, got, c[1])
		}
	}
}

// The first listing is right. The second is what the edition First must still give.
func TestApply_LetsNoWhiteoutFollowALinkOfItsLayer(t *testing.T) {
	const lower, link = "cur/ cur/tool=0 v/ v/d/ v/d/a=1 v/tool=1 ", "cur->v "
	const whole, less = "v/ v/d/ v/d/a=1 v/tool=1", "v/ v/d/ v/d/a=1"
	for name, c := range map[string][3]string{
		"of a file":         {"| cur->v cur/.wh.tool", link + whole, link + less},
		"of a directory":    {"| cur->v cur/.wh.d", link + whole, link + "v/ v/tool=1"},
		"further down":      {"| cur->/v cur/d/.wh.a", "cur->/v " + whole, "cur->/v v/ v/d/ v/tool=1"},
		"that is opaque":    {"| cur->v cur/.wh..wh..opq", link + whole, link + "v/"},
		"behind an old one": {"a->cur | cur->v a/.wh.tool", "a->cur " + link + whole, "a->cur " + link + less},
		"before an old one": {"a->v | cur->a cur/.wh.tool", "a->v cur->a " + whole, "a->v cur->a " + less},
		"with a hard link":  {"a->v | cur=>a cur/.wh.tool", "a->v cur=>a " + whole, "a->v cur=>a " + less},
		"before the link":   {"| cur/.wh.tool cur->v", link + whole, link + whole},
		"of nothing":        {"| cur->v cur/.wh.none", link + whole, link + whole},
		"in a later layer":  {"| cur->v | cur/.wh.tool", link + less, link + less},
	} {
		image, corrected, err := convert(t, rootfs.Current, parse(lower+c[0])...)
		first, _, firstErr := convert(t, rootfs.First, parse(lower+c[0])...)
		must(t, errors.Join(err, firstErr))
		if got := [3]string{c[0], listing(t, image), listing(t, first)}; got != c || corrected != (c[1] != c[2]) {
			t.Errorf("%s: %q, want %q; corrected is %t", name, got, c, corrected)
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
	tree, _ := newTree(t, rootfs.Current)
	if err := tree.Apply(t.Context(), &huge); !strings.Contains(fmt.Sprint(err), "more than 256") {
		t.Errorf("a huge file: %v", err)
	}
}

func TestFinish_LinksNamesInLargeDirectories(t *testing.T) {
	words := []string{"d/", "d/0000=1"}
	for i := 1; i < 1000; i++ {
		words = append(words, fmt.Sprintf("d/%04d=>d/0000", i))
	}
	image, err := flatten(t, strings.Join(words, " "))
	if must(t, err); listing(t, image) != strings.Join(words, " ") {
		t.Errorf("%.200s…", listing(t, image))
	}
}

// crowd has more names than a piece, and hard links from its last directories to its first.
func crowd() []string {
	words := []string{"d/"}
	for i := range 250 {
		words = append(words, fmt.Sprintf("d/%03d/", i), fmt.Sprintf("d/%03d/a=%[1]d", i))
		for j := range 100 {
			words = append(words, fmt.Sprintf("d/%03d/%s%02d=>d/%03d/a", i, strings.Repeat("h", 1+i%50), j, i*j/100))
		}
		words = append(words, fmt.Sprintf("d/%03d/s->%[1]d", i))
	}
	return words
}

func TestFinish_JoinsPieces(t *testing.T) {
	want := strings.Join(crowd(), " ")
	image, err := flatten(t, want)
	if must(t, err); listing(t, image) != want {
		t.Errorf("%.200s…", listing(t, image))
	}
}

// A guest's cache has the last page of a file padded with zeros.
func TestFinish_MakesEachPageOfAFileABlock(t *testing.T) {
	var words, contents []string
	for i, size := range []int{1, 100, 4000, 4095, 4096, 4097, 10_000, 1<<20 - 7*4096, 3<<20 + 1, 2} {
		contents = append(contents, strings.Repeat(string(rune('a'+i)), size))
		words = append(words, fmt.Sprintf("%d=%s", i, contents[i]))
	}
	image, err := flatten(t, strings.Join(words, " "))
	if must(t, err); listing(t, image) != strings.Join(words, " ") {
		t.Error("the files have other contents")
	}
	wantBlocks(t, image, contents...)
}

func wantBlocks(t *testing.T, image []byte, contents ...string) {
	t.Helper()
	blocks := map[[4096]byte]bool{}
	for block := range slices.Chunk(image, 4096) {
		blocks[[4096]byte(block)] = true
	}
	for _, content := range contents {
		for part := range slices.Chunk([]byte(content), 4096) {
			var page [4096]byte
			if copy(page[:], part); !blocks[page] {
				t.Fatalf("a page of the file with %d bytes is no block", len(content))
			}
		}
	}
}

func TestFinish_LeavesNothingOfRemovedFiles(t *testing.T) {
	large := strings.Repeat("secret", 1<<19)
	image, err := flatten(t, "a=secret b=1 c="+large+" d=2 e=secret f=3 | a=4 .wh.c .wh.e g="+large+" | .wh.g")
	must(t, err)
	if got := listing(t, image); got != "a=4 b=1 d=2 f=3" || bytes.Contains(image, []byte("secret")) {
		t.Errorf("%.100q, and a secret at %d", got, bytes.Index(image, []byte("secret")))
	}
	if len(image) >= 2*len(large) {
		t.Errorf("the image has %d bytes, with room for the last file", len(image))
	}
}

// A checkpoint refers to blocks of an image. If a cache is purged, a later version must fill it with the same bytes.
// So a change of this digest costs users their checkpoints.
func TestFinish_AlwaysGivesTheSameBytes(t *testing.T) {
	layers := "a=1 e/b=>a far->" + strings.Repeat("x", 4090) + " near->a empty gone=1 large=" + strings.Repeat("y", 5000)
	layers += " " + strings.Join(crowd(), " ")
	image, err := flatten(t, layers+" | .wh.gone d/007/.wh..wh..opq a=2")
	const want = "425dbfe39cbbf8704c63d8b3b0eb2a30b8f09f42bcc49a33822b1d25f7baafb0"
	if got := fmt.Sprintf("%x", sha256.Sum256(image)); err != nil || got != want {
		t.Errorf("the digest is %s, want %s; %v", got, want, err)
	}
}

func TestFinish_EndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	tree, _ := newTree(t, rootfs.Current)
	if err := tree.Finish(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancellation: %v", err)
	}
}

// FuzzApply checks that a tree can be written if its layer was accepted.
func FuzzApply(f *testing.F) {
	f.Add(imagetest.Tar(f, imagetest.Layer("d/ d/a=1 b=>d/a c->d c/.wh.a c/e=2")))
	f.Fuzz(func(t *testing.T, layer []byte) {
		if tree, _ := newTree(t, rootfs.Current); tree.Apply(t.Context(), bytes.NewReader(layer)) == nil {
			must(t, tree.Finish(t.Context()))
		}
	})
}
