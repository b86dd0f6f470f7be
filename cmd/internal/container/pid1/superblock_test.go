package pid1

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/mustrun"
)

func TestMendSuperblock_GivesWhatE2fsprogsWrote(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	disk, blocks := filepath.Join(t.TempDir(), "disk"), filepath.Join(t.TempDir(), "blocks")
	firstBlockAfter := func(program string, args ...string) []byte {
		said, runErr := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
		all, err := os.ReadFile(disk)
		if err := errors.Join(runErr, err); err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		return all[:plan.BlockBytes]
	}
	old := firstBlockAfter("/sbin/mke2fs", "-qF", "-t", "ext4", "-b", "4096", "-O", "metadata_csum", disk, "8M")
	used := firstBlockAfter("/sbin/tune2fs", "-C", "7", "-M", "/changes", disk)
	damaged := slices.Clone(used)
	damaged[superAt+4]++ // the count of blocks
	reseeded := slices.Clone(used)
	reseeded[superAt+0xec]++
	const tear = superAt + 512
	for name, test := range map[string]struct{ found, want []byte }{
		"first sector written":  {slices.Concat(used[:tear], old[tear:]), used},
		"second sector written": {slices.Concat(old[:tear], used[tear:]), old},
		"whole":                 {used, used},
		"damaged":               {damaged, damaged},
		"another hash seed":     {reseeded, reseeded},
	} {
		if err := errors.Join(os.WriteFile(disk, test.found, 0o600),
			os.WriteFile(blocks, append(make([]byte, 8), old...), 0o600)); err != nil {
			t.Fatal(err)
		}
		refusal := mendSuperblock(disk, blocks)
		got, err := os.ReadFile(disk)
		if err != nil || !bytes.Equal(got, test.want) || (refusal != nil) != bytes.Equal(test.found, test.want) {
			t.Errorf("%s: the block is right: %t; %v, %v", name, bytes.Equal(got, test.want), refusal, err)
		}
	}
}
