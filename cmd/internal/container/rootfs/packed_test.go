package rootfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
)

// files returns the words of a directory with n files of different contents.
func files(dir string, n, size int) (words, contents []string) {
	words = []string{dir + "/"}
	for i := range n {
		contents = append(contents, strings.Repeat(fmt.Sprintf("%s%d,", dir, i), 1+size/3)[:size])
		words = append(words, fmt.Sprintf("%s/%05d=%s", dir, i, contents[i]))
	}
	return words, contents
}

// Only the smallest files give up their blocks, and nothing is left of removed ones.
func TestFinish_PacksWhatPaddingWouldDouble(t *testing.T) {
	tiny, _ := files("a", 5000, 100)
	small, smallContents := files("b", 300, 3000)
	large, largeContents := files("c", 2, 1<<20+5)
	removed := []string{"x=secret", "y=" + strings.Repeat("secret", 1000)}
	image, err := flatten(t, strings.Join(slices.Concat(removed, large, tiny, small), " ")+" | .wh.x .wh.y")
	must(t, err)
	want := strings.Join(slices.Concat(tiny, small, large), " ")
	if listing(t, image) != want || len(image) > 2*len(want) || bytes.Contains(image, []byte("secret")) {
		t.Errorf("%d bytes for %d, a secret at %d, and %.99s…",
			len(image), len(want), bytes.Index(image, []byte("secret")), listing(t, image))
	}
	wantBlocks(t, image, append(smallContents, largeContents...)...)
}

// These gaps are too short for holes.
func TestFinish_ClosesTheGapsOfRemovedFiles(t *testing.T) {
	var words, hidden, kept []string
	for i := range 20 {
		kept = append(kept, fmt.Sprintf("k%02d=%d", i, i))
		words = append(words, kept[i], fmt.Sprintf("r%d=%s", i, strings.Repeat("r", 1e6)))
		hidden = append(hidden, fmt.Sprint(".wh.r", i))
	}
	image, err := flatten(t, strings.Join(slices.Concat(words, []string{"|"}, hidden), " "))
	if must(t, err); len(image) > 1e5 || listing(t, image) != strings.Join(kept, " ") {
		t.Errorf("%d bytes with %.200s", len(image), listing(t, image))
	}
}

func TestTree_ReportsAFailureOfItsScratchFile(t *testing.T) {
	words, _ := files("a", 1000, 3000)
	layer := imagetest.Tar(t, imagetest.Layer(strings.Join(words, " ")))
	for _, mode := range []int{os.O_RDONLY, os.O_WRONLY} {
		scratch, err := os.OpenFile(create(t).Name(), mode, 0)
		must(t, err)
		tree, err := rootfs.New(rootfs.Target{Image: create(t), Scratch: scratch})
		must(t, err)
		if err = tree.Apply(t.Context(), bytes.NewReader(layer)); err == nil {
			err = tree.Finish(t.Context())
		}
		if failure, is := errors.AsType[*fs.PathError](err); !is || failure.Path != scratch.Name() {
			t.Errorf("with the mode %d: %v", mode, err)
		}
		tree.Close()
		must(t, scratch.Close())
	}
}
