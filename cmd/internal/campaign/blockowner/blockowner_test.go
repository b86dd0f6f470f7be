package blockowner_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"fermata/cmd/internal/campaign/blockowner"
	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
)

// crashed makes a file system in which only the journal knows that /db/older has become /db/newer.
const crashed = `set -e; PATH=$PATH:/usr/sbin:/sbin
mkdir -p tree/db; echo first-content >'tree/a b'; echo second-content >tree/db/older
mke2fs -q -t ext4 -O ^metadata_csum -b 4096 -d tree fs 16M
dir=$(debugfs -R 'bmap /db 0' fs)
dd if=fs bs=4096 skip=$dir count=1 | LC_ALL=C sed s/older/newer/ >block
printf 'journal_open\njournal_write -b %s block\njournal_close\n' $dir | debugfs -w -f - fs`

func TestFiles(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(t.TempDir())
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", crashed).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	fs, err := os.ReadFile("fs")
	must(err)
	debugfs, err := blockowner.Find()
	must(err)
	table := func(fields map[int]uint64) []byte {
		head := make([]byte, 2048*512)
		for at, value := range fields {
			binary.LittleEndian.PutUint64(head[at:], value)
		}
		return head
	}
	for name, head := range map[string][]byte{
		"whole": nil, "unknown": table(nil), "mbr": table(map[int]uint64{510: 0xaa55, 454: 2048, 470: 1 << 20}),
		"gpt": table(map[int]uint64{512: 0x5452415020494645, 584: 2, 592: 128<<32 | 128, 1056: 34, 1184: 2048}),
	} {
		content := append(head, fs...)
		image, err := os.Create(name)
		must(err)
		_, err = image.Write(content)
		must(err)
		at := func(text string) extent.Extent {
			return extent.Extent{Off: int64(bytes.Index(content, []byte(text))), Len: 1}
		}
		got, err := debugfs.Files(t.Context(), image, []extent.Extent{
			at("first-content"), at("second-content"), at("older"), at("newer"), {Off: int64(len(content)) - 512, Len: 512},
			{Off: int64(len(head)), Len: int64(len(fs))},
		})
		const want = "[[/a b] [/db/newer] [/db] [the journal] [] [/ /a b /db /db/newer /lost+found the journal]]"
		if (err != nil) != (name == "unknown") || err == nil && fmt.Sprint(got) != want {
			t.Errorf("%s: %q, %v; want %s", name, got, err, want)
		}
		must(image.Close())
	}
}
