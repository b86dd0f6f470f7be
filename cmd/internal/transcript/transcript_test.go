package transcript_test

import (
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/transcript"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func configIn(t *testing.T, dir string) transcript.Config {
	notes, err := jobstate.Open(dir, "7")
	must(t, err)
	t.Cleanup(func() { must(t, notes.Close()) })
	return transcript.Config{Notes: notes, Name: "stdout", Job: "7", Notice: t.Logf}
}

// attempt shows a stream from its beginning.
func attempt(cfg transcript.Config, to transcript.Destination, stream string, chunk int) (unsure bool, _ error) {
	cfg.To = to
	tr := transcript.Open(cfg)
	tr.Rewind()
	_, err := io.CopyBuffer(tr, struct{ io.Reader }{strings.NewReader(stream)}, make([]byte, chunk))
	return tr.Unsure(), errors.Join(err, tr.Close())
}

func TestTranscript(t *testing.T) {
	for name, c := range map[string]struct {
		attempts []string
		want     string
	}{
		"goes on":         {[]string{"a\nb", "a\nbc\n"}, "a\nbc\n"},
		"repeats":         {[]string{"a\nb\nc\n", "a\n", "a\nb\nc\nd\n"}, "a\nb\nc\nd\n"},
		"differs":         {[]string{"a\nt=1\nt=2\n", "a\nt=7\n", "a\nt=7\nend\n"}, "a\nt=1\nt=2\nt=7\nend\n"},
		"differs in half": {[]string{"t=1", "t=2\n"}, "t=1\nt=2\n"},
	} {
		for _, chunk := range []int{1, 100} {
			var out strings.Builder
			cfg := configIn(t, t.TempDir())
			for _, stream := range c.attempts {
				_, err := attempt(cfg, transcript.To(&out), stream, chunk)
				must(t, err)
			}
			if out.String() != c.want {
				t.Errorf("%s, in parts of %d: %q, want %q", name, chunk, &out, c.want)
			}
		}
	}
}

func TestTranscript_ShowsOutputWithoutItsCopy(t *testing.T) {
	var out strings.Builder
	cfg, notices := configIn(t, "/dev/null"), 0
	cfg.To, cfg.Notice = transcript.To(&out), func(string, ...any) { notices++ }
	tr := transcript.Open(cfg)
	for _, stream := range []string{"a\n", "a\nb\n"} {
		tr.Rewind()
		_, err := io.WriteString(tr, stream)
		must(t, err)
	}
	if err := tr.Close(); out.String() != "a\nb\n" || notices != 1 || err != nil {
		t.Errorf("%q, after %d notices, %v", &out, notices, err)
	}
}

func TestSync_FailsIfNeitherTheDestinationNorTheCopyHasTheStream(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must(t, err)
	defer full.Close()
	for dir, want := range map[string]error{t.TempDir(): nil, "/dev/null": syscall.ENOSPC} {
		cfg := configIn(t, dir)
		cfg.To = transcript.To(full)
		tr := transcript.Open(cfg)
		_, err := io.WriteString(tr, "a\n")
		if must(t, err); !errors.Is(tr.Sync(), want) || tr.Close() == nil {
			t.Errorf("with notes in %s: %v, want %v", dir, tr.Sync(), want)
		}
	}
}

func TestTranscript_KeepsItsCopyIfAPartHasGoneToAPipe(t *testing.T) {
	t.Chdir(t.TempDir())
	cfg := configIn(t, ".")
	reader, pipe, err := os.Pipe()
	must(t, err)
	_, err = attempt(cfg, transcript.To(pipe), "1\n", 2)
	must(t, errors.Join(err, reader.Close(), pipe.Close()))
	for _, stream := range []string{"1\n2\n", "1\n2\n3\n"} {
		f, err := os.OpenFile("out", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		must(t, err)
		unsure, err := attempt(cfg, transcript.To(f), stream, 2)
		if must(t, errors.Join(err, f.Close())); !unsure {
			t.Errorf("after %q, the only copy of the first line is removed", stream)
		}
	}
}

func TestTranscript_MakesAFileWhole(t *testing.T) {
	const long = "a preamble that is longer than the output\n"
	for name, c := range map[string]struct {
		file, job, preamble string
		flag                int
		between             func(cfg transcript.Config) error
		want                string
	}{
		"appended":     {file: "out", job: "7", flag: os.O_APPEND, preamble: "x\n", want: "1\n2\nx\n3\n"},
		"emptied":      {file: "out", job: "7", flag: os.O_TRUNC, want: "1\n2\n3\n"},
		"refilled":     {file: "out", job: "7", flag: os.O_TRUNC, preamble: long, want: long + "1\n2\n3\n"},
		"another file": {file: "new", job: "7", want: "1\n2\n3\n"},
		"next job":     {file: "new", job: "8", want: "3\n"},
		"same name":    {file: "out", job: "8", flag: os.O_TRUNC, want: "1\n2\n3\n"},
		"cut short": {file: "out", job: "7", flag: os.O_APPEND, want: "1\n2\n3\n",
			between: func(transcript.Config) error { return os.Truncate("out", 3) }},
		"earlier release": {file: "out", job: "7", flag: os.O_TRUNC, want: "1\n2\n3\n",
			between: func(cfg transcript.Config) error { return cfg.Notes.Forget("stdout") }},
	} {
		t.Chdir(t.TempDir())
		cfg := configIn(t, ".")
		run := func(file string, flag int, preamble, stream string) {
			f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|flag, 0o600)
			must(t, err)
			_, err = f.WriteString(preamble)
			must(t, err)
			_, err = attempt(cfg, transcript.To(f), stream, 2)
			must(t, errors.Join(err, f.Close()))
		}
		if run("out", 0, "", "1\n2\n"); c.between != nil {
			must(t, c.between(cfg))
		}
		cfg.Job, cfg.Requeued = c.job, c.job == "7"
		run(c.file, c.flag, c.preamble, "1\n2\n3\n")
		if got, err := os.ReadFile(c.file); string(got) != c.want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, c.want)
		}
	}
}

func TestTranscript_RepeatsItselfToAPipeUnlessThatIsALog(t *testing.T) {
	for log, want := range map[bool]string{false: "1\n2\n", true: "2\n"} {
		cfg := configIn(t, t.TempDir())
		_, err := attempt(cfg, transcript.To(io.Discard), "1\n", 9)
		r, w, pipeErr := os.Pipe()
		must(t, errors.Join(err, pipeErr))
		to := transcript.To(w)
		to.Log, cfg.Requeued = log, true
		unsure, err := attempt(cfg, to, "1\n2\n", 9)
		must(t, errors.Join(err, w.Close()))
		if got, _ := io.ReadAll(r); string(got) != want || unsure != log {
			t.Errorf("log %t: %q, unsure: %t", log, got, unsure)
		}
		must(t, r.Close())
	}
}

// disk has room for so many bytes.
type disk struct {
	text string
	room int
}

func (d *disk) Write(p []byte) (n int, err error) {
	if n = min(len(p), d.room-len(d.text)); n < len(p) {
		err = syscall.ENOSPC
	}
	d.text += string(p[:n])
	return n, err
}

func TestTranscript_FailsAndKeepsItsCopyUntilThereIsRoom(t *testing.T) {
	cfg, d := configIn(t, t.TempDir()), &disk{room: 3}
	_, err := attempt(cfg, transcript.To(d), "1\n2\n3\n", 2)
	if kept, _ := os.ReadFile(cfg.Notes.Path("stdout")); err == nil || string(kept) != "1\n2\n3\n" {
		t.Errorf("%v, and the copy has %q", err, kept)
	}
	d.room, cfg.To = 99, transcript.To(d)
	if err := transcript.Open(cfg).Close(); err != nil || d.text != "1\n2\n3\n" {
		t.Errorf("%q, %v", d.text, err)
	}
}

func TestOpen_ShowsAgainWhatWasNotFlushed(t *testing.T) {
	dir := t.TempDir()
	cfg := configIn(t, dir)
	open := func(job string) (*transcript.Transcript, *os.File) {
		f, err := os.Create(dir + "/" + job)
		must(t, err)
		cfg.To, cfg.Job = transcript.To(f), job
		return transcript.Open(cfg), f
	}
	tr, f := open("7")
	_, before := io.WriteString(tr, "a\n")
	must(t, errors.Join(before, tr.Sync()))
	_, after := io.WriteString(tr, "b\n")
	if must(t, errors.Join(after, f.Close())); tr.Close() == nil {
		t.Error("a closed file has been flushed")
	}
	tr, f = open("8")
	must(t, errors.Join(tr.Close(), f.Close()))
	if got, err := os.ReadFile(f.Name()); string(got) != "b\n" {
		t.Errorf("the next job has shown %q, %v", got, err)
	}
}
