package typed_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/typed"
)

// expect checks that read gives each of values, and refuses each of refusals with that text.
func expect[T any](t *testing.T, read func(string) (T, error), values map[string]T, refusals map[string]string) {
	t.Helper()
	for s, want := range values {
		if got, err := read(s); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%q: got %v, %v; want %v", s, got, err, want)
		}
	}
	for s, want := range refusals {
		if got, err := read(s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, %v; want an error with %q", s, got, err, want)
		}
	}
}

func TestBool(t *testing.T) {
	expect(t, typed.Bool, map[string]bool{"yes": true, "True": true, "ON": true, "No": false, "off\u00a0": false},
		map[string]string{"": "true or false", "maybe": "true or false"})
}

func TestInt(t *testing.T) {
	expect(t, typed.Int,
		map[string]int64{"04000": 4000, "08": 8, "-3": -3, "1_000": 1000, "0x10": 16, "2.0": 2, "1e3": 1000},
		map[string]string{"1.5": "whole", "4.000": "whole", "1,024": "whole", "": "whole", "1e99": "whole", "1/1": "whole"})
}

func TestSize(t *testing.T) {
	inMiB := func(s string) (int64, error) { return typed.Size(s, typed.MiB) }
	expect(t, inMiB, map[string]int64{
		"4G": 4096, "4096M": 4096, "4gib": 4096, "4Gi": 4096, "1.5GiB": 1536, "4\u00a0GiB": 4096, "04000": 4000,
		".5T": 1 << 19, "010G": 10240, "1048576B": 1, "0": 0,
	}, map[string]string{
		"1.5": "whole number of MiB", "100KiB": "whole number of MiB", "4GB": "write 4GiB", "1,5G": "not a size",
		"-1": "not a size", "99999P": "too large", "9007199254740992": "not a size", "G": "not a size",
	})
	expect(t, func(s string) (int64, error) { return typed.Rate(s, typed.MiB) }, map[string]int64{"1GiB/s": 1024}, nil)
}

func TestDuration(t *testing.T) {
	const h = time.Hour
	expect(t, typed.Duration, map[string]time.Duration{
		"30d": 720 * h, "10 min": h / 6, "1:30:00": 3 * h / 2, "1h 30m": 3 * h / 2, "1.5 Hours": 3 * h / 2, "0": 0,
		"2-12": 60 * h, "1-00:30": 49 * h / 2, "1-00:00:01": 24*h + time.Second, "1w1d": 192 * h, "-1h": -h,
		"100:00:00": 100 * h,
	}, map[string]string{
		"90": "90h or 90d", "1:30": "1h30m or 1m30s", "1M": "ambiguous", "1 month": "not a duration", "": "not a duration",
		"1h30": "not a duration", "1,5h": "not a duration", "999y": "too long", "1:70:00": "not a duration",
	})
}

func TestTime(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 27, 11, 0, 0, 0, berlin)
	read := func(s string) (string, error) {
		at, err := typed.Time(s, now)
		return at.UTC().Format(time.DateTime), err
	}
	values := map[string]string{"2026-12-28": "2026-12-27 23:00:00", "2027-07-01T12:00": "2027-07-01 10:00:00"}
	for _, s := range []string{
		"2026-12-27T12:00:00Z", "2026-12-27 12:00:00Z", "2026-12-27t12:00:00.5z", "2026-12-27T13:00:00", "2026-12-27 13:00",
		"2026-12-27 12:00 UTC", "2026-12-27T14:00:00+02:00", "2026-12-27 07:00:00 -0500", "2026-12-27 14:00+02",
		"today 13:00", "2h", "120 min", "now+2hours", "now+7200", "now+2:00:00", "1798372800", "@1798372800",
		"Sun Dec 27 13:00:00 CET 2026", "Sun Dec 27 12:00:00 UTC 2026",
	} {
		values[s] = "2026-12-27 12:00:00"
	}
	expect(t, read, values, map[string]string{
		"1:30:00": "ambiguous", "2026-10-25T02:30:00": "clocks change", "2026-03-29T02:30:00": "clocks change",
		"01/02/2027": "not a time", "2026-02-30": "not a time", "90": "not a time", "12-27": "not a time",
		"Sun Dec 27 12:00:00 PST 2026": "not a time",
	})
}

func TestHosts(t *testing.T) {
	expect(t, func(s string) ([]string, error) { return typed.Hosts(s, 8) }, map[string][]string{
		"cn[008-010,7],login": {"cn008", "cn009", "cn010", "cn7", "login"},
		"r[1-2]n[9-10]":       {"r1n9", "r1n10", "r2n9", "r2n10"},
		"h[1-2]:7410, b:1":    {"h1:7410", "h2:7410", "b:1"},
		"[::1]:7410 a":        {"[::1]:7410", "a"},
		"unix:/a [1],b":       {"unix:/a [1]", "b"},
	}, map[string]string{
		"cn[4-1]": "not a list", "cn[1-": "not a list", "cn[a-c]": "not a list", "cn[]": "not a list",
		"a[1-5],b[1-4]": "more than 8", strings.Repeat("[0-999999999]", 50): "more than 8",
	})
}

func TestHosts_RefusesManyRangesWithoutExpandingEach(t *testing.T) {
	const limit = 1000
	allocations := testing.AllocsPerRun(1, func() {
		if _, err := typed.Hosts(strings.Repeat("[0-9]", 200), limit); err == nil {
			t.Error("accepted")
		}
	})
	if allocations > 20*limit {
		t.Errorf("%v allocations for a limit of %d names", allocations, limit)
	}
}

func TestExpand(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "a$HOME.d"), 0o700); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{"HOME": "/home/u", "SCRATCH": "/scratch"}
	expand := func(s string) (string, error) { return typed.Expand(dir, s, func(k string) string { return env[k] }) }
	expect(t, expand, map[string]string{
		"~/x": "/home/u/x", "$SCRATCH/x": "/scratch/x", "/a${SCRATCH}b": "/a/scratchb", "~root/x": "/root/x",
		"/a/~/b$": "/a/~/b$", "a$HOME.d/new": "a$HOME.d/new",
	}, map[string]string{"$NONE/x": "$NONE", "~no-such-user/x": "~no-such-user", "/a/$(id -u)": "$(id -u)"})
}

func TestJoin_GoesUpFromTheTargetOfALink(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err == nil {
		err = os.MkdirAll(dir+"/store/v2/sub", 0o700)
	}
	if err == nil {
		err = os.Symlink("store/v2", dir+"/current")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir + "/current")
	expect(t, typed.Abs, map[string]string{
		"../base": dir + "/store/base", "./top": dir + "/current/top", "sub/../top": dir + "/current/top",
		"sub/../../base": dir + "/store/base", dir + "/current/..": dir + "/store", "/no-such/dir/../x": "/no-such/x",
	}, nil)
	if got := typed.Settled(dir + "/current/../x"); got != dir+"/store/x" {
		t.Errorf("settled as %s", got)
	}
}

func TestYAML_KeepsBlanksOnlyInsideValues(t *testing.T) {
	expect(t, func(s string) (string, error) { return string(typed.YAML([]byte(s))), nil }, map[string]string{
		"\ufeffa:\u00a0b\u00a0\r\n\u00a0\u00a0-\u00a0c\u00a0# d": "a: b \r\n  - c # d",
		"a: {b:\u00a0c,\u202fd: e\u200b}":                        "a: {b: c, d: e}",
		"a:\u00a0\"b:\u00a0c\u00a0\"\nd: e\u00a0f":               "a: \"b:\u00a0c\u00a0\"\nd: e\u00a0f",
		"\xff\xfea\x00:\x00\xa0\x00b\x00":                        "a: b",
	}, nil)
}

func TestSyntax_NamesTheUsualCauses(t *testing.T) {
	for file, want := range map[string]string{
		"a:\n\tb: c\n":       "line 2 is indented with a tab",
		"a: [cn[1-4]]\n":     "put it in quotes",
		"```yaml\na: b\n```": "Markdown fence",
		"a:b\nc: d\n":        "line 1 needs a colon and a space",
		"a: b\n# caf\xe9\n":  "2 the text is not UTF-8",
	} {
		err := yaml.Unmarshal([]byte(file), new(yaml.Node))
		if err == nil {
			t.Fatalf("%q is valid", file)
		}
		if line, reason := typed.Syntax([]byte(file), err); !strings.Contains(fmt.Sprint(line, " ", reason), want) {
			t.Errorf("%q: line %d: %s; want %q", file, line, reason, want)
		}
	}
}
