package browser

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"fermata/protocol/wait/waittest"
)

const link = "http://127.0.0.1:1/p/?token=secret"

// show runs Show until a browser has been called, and returns its arguments, with PAGE for the name of the file. DIR
// stands for the home directory, which has the browsers "b" and "my b:1".
func show(t *testing.T, setting string, snaps bool) string {
	t.Helper()
	dir := t.TempDir()
	script := []byte("#!/bin/sh\n(IFS='|'; echo \"$*\") >" + dir + "/called\n")
	err := errors.Join(os.WriteFile(dir+"/b", script, 0o700), os.WriteFile(dir+"/my b:1", script, 0o700),
		os.Mkdir(dir+"/tmp", 0o700))
	t.Setenv("TMPDIR", dir+"/tmp")
	if snaps {
		t.Setenv("TMPDIR", "/tmp/user/1000")
		err = errors.Join(err, os.Mkdir(dir+"/snap", 0o700))
	}
	if err != nil {
		t.Fatal(err)
	}
	env := map[string]string{"BROWSER": strings.ReplaceAll(setting, "DIR", dir), "HOME": dir}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- Show(ctx, func(name string) string { return env[name] }, link) }()
	var called []byte
	waittest.Until(t, time.Minute, "the browser", func() bool {
		called, _ = os.ReadFile(dir + "/called")
		return len(called) > 0 || len(ended) > 0
	})
	if len(called) == 0 {
		t.Fatalf("%s: %v", setting, <-ended)
	}
	page := regexp.MustCompile(regexp.QuoteMeta(dir) + `(/tmp)?/fermata-ui-\d+\.html`).FindString(string(called))
	content, _ := os.ReadFile(page)
	if info, err := os.Stat(page); err != nil || info.Mode() != 0o600 || !strings.Contains(string(content), link) {
		t.Errorf("%s is no private file with the link: %v, %q", page, err, content)
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(page); err == nil {
		t.Errorf("%s is left", page)
	}
	return strings.NewReplacer(dir, "DIR", filepath.Base(page), "PAGE", "\n", "").Replace(string(called))
}

func TestShow_ReadsTheFormsOfBrowser(t *testing.T) {
	for setting, want := range map[string]string{
		"DIR/my b:1":                   "DIR/tmp/PAGE",
		"~/b --new-window":             "--new-window|DIR/tmp/PAGE",
		"DIR/none::false:DIR/b":        "DIR/tmp/PAGE",
		`'DIR/my b:1' -P "a: b":false`: "-P|a: b|DIR/tmp/PAGE",
		"DIR/b --app=%s -x":            "--app=file://DIR/tmp/PAGE|-x",
	} {
		if got := show(t, setting, false); got != want {
			t.Errorf("%s: got %s, want %s", setting, got, want)
		}
	}
}

func TestShow_PutsThePageWhereASnapCanReadIt(t *testing.T) {
	if got := show(t, "DIR/b", true); got != "DIR/PAGE" {
		t.Errorf("got %s", got)
	}
}

func TestCreatePage_PrefersAChosenDirectoryOutsideTmp(t *testing.T) {
	const chosen = "/proc/self/cwd" // wherever the test's directories are
	home := t.TempDir()
	t.Chdir(t.TempDir())
	t.Setenv("TMPDIR", chosen)
	mkdirErr := os.Mkdir(home+"/snap", 0o700)
	f, err := createPage(home)
	if err := errors.Join(mkdirErr, err, f.Close()); err != nil {
		t.Fatal(err)
	}
	if filepath.Dir(f.Name()) != chosen {
		t.Errorf("got %s", f.Name())
	}
}

func TestCommand_RefusesWhatOnlyAShellCanDo(t *testing.T) {
	for _, entry := range []string{"b <(x)", "b a>(x)", "b ${NONE-<(x)}$(x)", "b ${HOME@Z}", "b `x`"} {
		if args, err := command(entry, "page", func(string) string { return "" }); err == nil {
			t.Errorf("%s: got %q", entry, args)
		}
	}
}

func TestShow_NamesEachFailure(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	env := map[string]string{"BROWSER": "/no/browser:false:$NONE:'open"}
	err := Show(t.Context(), func(name string) string { return env[name] }, link)
	for _, want := range []string{"/no/browser: ", "false: exit status 1", "$NONE: names no program", "'open: "} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left %v, %v", left, err)
	}
}
