package hostfile

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestCheckOverlay_BelievesNoHeader checks overlays that somebody has changed in the repository.
func TestCheckOverlay_BelievesNoHeader(t *testing.T) {
	dir := t.TempDir()
	base, secret := filepath.Join(dir, "base.raw"), filepath.Join(dir, "secret")
	for _, path := range []string{base, secret} {
		if err := os.WriteFile(path, make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	outside := filepath.Join(dir, "written")
	external := filepath.Join(dir, "external.qcow2")
	qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file="+outside, external, "1M")
	raw := filepath.Join(dir, "raw")
	if err := os.WriteFile(raw, []byte("no header"), 0o600); err != nil {
		t.Fatal(err)
	}
	for path, says := range map[string]string{
		makeImage(t, dir, "as-made", "raw", base):        "",
		makeImage(t, dir, "other-file", "raw", secret):   secret,
		makeImage(t, dir, "other-format", "qcow2", base): "(qcow2)",
		makeImage(t, dir, "protocol", "raw", "json:{}"):  "json:",
		external: outside,
		raw:      "invalid qcow2 header",
	} {
		file, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		err = CheckOverlay(bytes.NewReader(file), &api.DiskSpec{Name: "d", Path: base, Format: "raw"})
		if says == "" && err != nil || says != "" && (fault.ClassOf(err) != fault.Corrupt || !strings.Contains(err.Error(), says)) {
			t.Errorf("%s: %v, want class corrupt and %q", filepath.Base(path), err, says)
		}
	}
}
