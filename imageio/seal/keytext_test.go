package seal_test

import (
	"strings"
	"testing"

	"fermata/imageio/seal"
)

func TestParseKey_AsEditorsSaveIt(t *testing.T) {
	key, err := seal.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"byte order mark": "\ufeff" + strings.ReplaceAll(key.Text(), "\n", "\r\n"),
		"no-break space":  strings.ReplaceAll(key.Text(), " ", "\u00a0"),
		"UTF-16":          "\xff\xfe" + strings.Join(strings.Split(key.Text(), ""), "\x00") + "\x00",
	} {
		if got, err := seal.ParseKey([]byte(text)); err != nil || got.ID() != key.ID() {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, key)
		}
	}
}
