package mkdirs_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"fermata/cmd/internal/mkdirs"
)

func TestAll(t *testing.T) {
	top := t.TempDir()
	for link, target := range map[string]string{
		"home": "var/home", "root": top + "/home/../roothome", "loop": "loop", "late": "new/../late",
	} {
		if err := os.Symlink(target, top+"/"+link); err != nil {
			t.Fatal(err)
		}
	}
	for dir, made := range map[string]string{"home/a/b": "var/home/a/b", "root/": "var/roothome"} {
		err := mkdirs.All(top + "/" + dir)
		if info, missing := os.Lstat(top + "/" + made); err != nil || missing != nil || !info.IsDir() {
			t.Errorf("%s: %v, %v", dir, err, missing)
		}
	}
	for _, dir := range []string{"loop/a", "late"} {
		if err := mkdirs.All(top + "/" + dir); !errors.Is(err, syscall.ELOOP) {
			t.Errorf("%s: %v", dir, err)
		}
	}
}
