package source

import (
	"bytes"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"

	"fermata/cmd/internal/container/imagetest"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// withWindow returns a frame of one raw block whose window has 2^log bytes (RFC 8878, 3.1.1).
func withWindow(log int, content []byte) []byte {
	block := len(content)<<3 | 1
	return append([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, byte(log-10) << 3, byte(block), byte(block >> 8), byte(block >> 16)},
		content...)
}

func TestWrite_ReadsEachFormOfZstd(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	l := imagetest.NewLayout(t)
	m := l.Add("a", solver)
	_, want, _, err := convert(t, l.Dir)
	must(t, err)
	l.Tag("plain", imagetest.Document(l, m.MediaType, l.Image("amd64", types.OCIUncompressedLayer, solver)))
	plain, names := imagetest.Tar(t, solver), []string{"oci:" + t.TempDir() + ":chunked"}
	if said, err := exec.CommandContext(t.Context(), "skopeo", "--insecure-policy", "copy",
		"--dest-compress-format", "zstd:chunked", "oci:"+l.Dir+":plain", names[0]).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, said)
	}
	const skippable = "\x5f\x2a\x4d\x18\x02\x00\x00\x00ab"
	for tag, layer := range map[string]string{
		"skippable": skippable + string(zstd.EncodeTo(nil, plain[:700])) + skippable + string(withWindow(20, plain[700:])) +
			skippable,
		"long": string(withWindow(28, plain)),
	} {
		m.Layers[0] = l.Blob(types.OCILayerZStd, []byte(layer))
		l.Tag(tag, imagetest.Document(l, m.MediaType, m))
		names = append(names, "oci:"+l.Dir+":"+tag)
	}
	for _, name := range names {
		if _, got, _, err := convert(t, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s gives other bytes; %v", name, err)
		}
	}
}

func TestDecompressor_NamesItsLimit(t *testing.T) {
	var z decompressor
	defer z.close()
	plain, err := z.open(bytes.NewReader(withWindow(32, nil)))
	must(t, err)
	_, err = io.ReadAll(plain)
	if fault.ClassOf(err) == fault.Internal || !strings.Contains(fmt.Sprint(err), "zstd window") {
		t.Error(err)
	}
}
