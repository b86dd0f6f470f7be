package transcript

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

func TestHurried_GivesUpAStalledPipeOnlyInAHurry(t *testing.T) {
	reader, pipe, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	defer pipe.Close()
	var hurry atomic.Int32
	to := To(pipe).Hurried(&hurry)
	to.Writer.(*pipeWriter).limit = time.Nanosecond
	text := bytes.Repeat([]byte("0123456789\n"), 100_000)
	read := func(n int) <-chan []byte {
		got := make(chan []byte, 1)
		time.AfterFunc(3*stallPoll, func() {
			part, _ := io.ReadAll(io.LimitReader(reader, int64(n))) // the comparison fails
			got <- part
		})
		return got
	}
	got := read(len(text))
	if n, err := to.Write(text); n != len(text) || err != nil || !bytes.Equal(<-got, text) {
		t.Fatalf("a reader that was late has got %d bytes: %v", n, err)
	}
	hurry.Add(1)
	n, err := to.Write(text)
	if !errors.Is(err, errStalled) || !bytes.Equal(<-read(n), text[:n]) {
		t.Fatalf("without a reader, it has written %d bytes: %v", n, err)
	}
	if _, err := to.Write(text[:pipeBuf]); err != nil {
		t.Errorf("when the reader was back: %v", err)
	}
}
