package transcript

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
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

func TestQueue_HoldsUpItsSendersOncePerStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, pipe := io.Pipe()
		q, begun := &queue{to: pipe}, time.Now()
		for stalls := range time.Duration(2) {
			for _, message := range "abc" {
				fmt.Fprintf(q, "%c", message)
			}
			if waited, want := time.Since(begun), (stalls+1)*queuePatience; waited != want {
				t.Errorf("the sender has waited for %s, want %s", waited, want)
			}
			got := make([]byte, 3)
			if _, err := io.ReadFull(reader, got); string(got) != "abc" {
				t.Errorf("got %q: %v", got, err)
			}
			q.flush()
		}
	})
}

func TestQueue_CountsTheMessagesThatItHasNoRoomFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, pipe := io.Pipe()
		q := &queue{to: pipe}
		for i := range 1 + maxQueued + 3 { // the first is being written
			fmt.Fprintln(q, i)
		}
		want := "0\nfermata: dropped 3 messages here, because nobody was reading\n"
		for i := range maxQueued {
			want += fmt.Sprintln(4 + i)
		}
		go func() {
			q.flush()
			_ = pipe.Close() // it cannot fail
		}()
		if got, err := io.ReadAll(reader); string(got) != want {
			t.Errorf("got %d bytes that begin with %.100q, want %d and %.100q: %v", len(got), got, len(want), want, err)
		}
	})
}
