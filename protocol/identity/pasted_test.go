package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLoad_FilesThatWerePastedOnWindows(t *testing.T) {
	f, err := Issue(authority(t), Request{Role: RoleOperator, Name: "op"}, filepath.Join(t.TempDir(), "op"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{f.Cert, f.Key, f.CA} {
		data, err := os.ReadFile(path)
		if err == nil {
			pasted := strings.NewReplacer("\n", "\r\n  ", " ", "\u00a0").Replace(string(data))
			err = os.WriteFile(path, []byte("\ufeff"+pasted), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := Load(f.Cert, f.Key, f.CA); err != nil {
		t.Error(err)
	}
}
