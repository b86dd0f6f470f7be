package transcript

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
)

func TestQueued_KeepsMessagesForAReaderThatIsLate(t *testing.T) {
	reader, pipe, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	w, flush := To(pipe).Queued()
	overflow := strings.Repeat("x", 2<<20)
	for _, message := range []string{overflow, "one", "two"} {
		fmt.Fprint(w, message)
	}
	go func() {
		flush()
		_ = pipe.Close() // the comparison fails
	}()
	if got, err := io.ReadAll(reader); string(got) != overflow+"onetwo" {
		t.Errorf("%d bytes, with %q after the first: %v", len(got), strings.TrimLeft(string(got), "x"), err)
	}
}
