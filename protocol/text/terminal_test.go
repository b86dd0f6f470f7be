package text_test

import (
	"slices"
	"testing"

	"fermata/protocol/text"
)

func TestFilter_LeavesOnlyTextWhereverTheStreamIsSplit(t *testing.T) {
	for in, want := range map[string]string{
		"[\x1b[0;32m OK \x1b[0m] größe\t€\r\n":        "[ OK ] größe\t€\r\n",
		"a\x1b]0;title\ab\x1b]52;c;eA==\x1b\\c":       "abc",
		"\x1bc\x1b[?7l\x1b(B\x1bP$q\"p\x1b\\\x1b[6na": "a",
		"a\u009b6n\x9b\u202e\x05\x0e\x00b":            "a6n\ufffdb",
		"a\x1b]0;never ends\nb":                       "a\nb",
	} {
		for size := 1; size <= len(in); size++ {
			var f text.Filter
			var got []byte
			for piece := range slices.Chunk([]byte(in), size) {
				got = f.Append(got, piece)
			}
			if string(got) != want {
				t.Errorf("%q in pieces of %d: got %q, want %q", in, size, got, want)
			}
		}
	}
}
