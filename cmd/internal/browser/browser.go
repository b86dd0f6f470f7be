// Package browser opens a secret link in the user's web browser.
package browser

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"
)

// startTime is the time within which the failure of a browser means that it has not shown the page.
const startTime = 10 * time.Second

// Show opens link with the first command in BROWSER that works, or else with xdg-open. Without BROWSER and a display,
// it does nothing.
//
// All users can read the arguments of a program, so the browser gets a private file that leads to the link. Show
// removes it when ctx ends, and blocks until then unless it fails. The browser keeps running.
func Show(ctx context.Context, getenv func(string) string, link string) error {
	if cmp.Or(getenv("BROWSER"), getenv("DISPLAY"), getenv("WAYLAND_DISPLAY")) == "" {
		return nil
	}
	f, err := createPage(getenv("HOME"))
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // its link is of no use afterwards
	_, err = fmt.Fprintf(f, `<!doctype html><meta http-equiv="refresh" content="0;url=%s">`, html.EscapeString(link))
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	var failures []string
	for _, entry := range entries(getenv("BROWSER")) {
		args, err := command(entry, f.Name(), getenv)
		if err == nil {
			err = start(ctx, args)
		}
		if err == nil {
			<-ctx.Done()
			return nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", entry, err))
	}
	return errors.New(strings.Join(failures, "; "))
}

// createPage creates a private file where the browser can read it. A snap, as Ubuntu's Firefox and Chromium are, has a
// /tmp of its own, and sees only those files in the home directory that are not hidden. A user of snaps has ~/snap.
// A TMPDIR outside /tmp is the user's own choice.
func createPage(home string) (*os.File, error) {
	const pattern = "fermata-ui-*.html"
	inTmp := strings.HasPrefix(filepath.Clean(os.TempDir())+"/", "/tmp/")
	if info, err := os.Stat(filepath.Join(home, "snap")); err == nil && info.IsDir() && filepath.IsAbs(home) && inTmp {
		if f, err := os.CreateTemp(home, pattern); err == nil {
			return f, nil
		}
	}
	return os.CreateTemp("", pattern)
}

// entries splits BROWSER at the colons outside of quotes, unless all of it names a program.
func entries(list string) (all []string) {
	if isProgram(list) {
		return []string{list}
	}
	var quote rune
	for _, entry := range strings.Split(list, ":") {
		if quote != 0 {
			all[len(all)-1] += ":" + entry
		} else {
			all = append(all, entry)
		}
		for _, r := range entry {
			if r == quote {
				quote = 0
			} else if quote == 0 && (r == '"' || r == '\'') {
				quote = r
			}
		}
	}
	all = slices.DeleteFunc(all, func(entry string) bool { return strings.TrimSpace(entry) == "" })
	if len(all) == 0 {
		return []string{"xdg-open"}
	}
	return all
}

// command returns the arguments with which an entry of BROWSER opens a file. The entry is the name of a program, or
// words as a shell reads them. The file takes the place of %s, or else comes last.
func command(entry, file string, getenv func(string) string) ([]string, error) {
	if isProgram(entry) {
		return []string{entry, file}, nil
	}
	args, err := fields(entry, getenv)
	switch {
	case err != nil:
		return nil, err
	case len(args) == 0:
		return nil, errors.New("names no program")
	case !strings.Contains(entry, "%s"):
		return append(args, file), nil
	}
	if file, err = filepath.Abs(file); err != nil {
		return nil, err
	}
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "%s", (&url.URL{Scheme: "file", Path: file}).String())
	}
	return args, nil
}

// fields splits and expands words as a POSIX shell does, but runs no command. Package expand panics on some forms of
// Bash, such as <(command).
func fields(line string, getenv func(string) string) ([]string, error) {
	var words []*syntax.Word
	for word, err := range syntax.NewParser(syntax.Variant(syntax.LangPOSIX)).WordsSeq(strings.NewReader(line)) {
		if err != nil {
			return nil, err
		}
		words = append(words, word)
	}
	return expand.Fields(&expand.Config{Env: expand.FuncEnviron(getenv)}, words...)
}

func isProgram(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}

// start starts a browser, and returns an error if it fails within startTime and before ctx ends.
func start(ctx context.Context, args []string) error {
	browser := exec.Command(args[0], args[1:]...)
	browser.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not end it
	if err := browser.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- browser.Wait() }() // ends with the browser, or with this process
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return nil
	}
}
