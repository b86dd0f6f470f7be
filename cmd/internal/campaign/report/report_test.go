package report

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"golang.org/x/net/html"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/text"
)

type writer func(io.Writer, outcome.Campaign, Trials) error

var writers = map[string]writer{"JUnit": JUnit, "HTML": HTML}

func all(trials ...outcome.Trial) Trials {
	return func(yield func(outcome.Trial, error) bool) {
		for _, t := range trials {
			if !yield(t, nil) {
				return
			}
		}
	}
}

func written(t *testing.T, write writer, c outcome.Campaign, trials ...outcome.Trial) string {
	t.Helper()
	var b strings.Builder
	if err := write(&b, c, all(trials...)); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// trialOf returns a trial of 4 s, with a fault from 1 s to 3 s.
func trialOf(number, plan int, kind string, v outcome.Verdict) outcome.Trial {
	t := outcome.Trial{
		Number: number, Plan: plan, Name: kind + " of the leader", Cluster: "lease-1f2e", DurationUS: 4e6, Verdict: v,
		Faults: []outcome.Fault{{
			Kind: kind, Text: kind + " guests=leader", Guests: []string{"g2"}, Injected: true, AtUS: 1e6, ForUS: 2e6, Hits: 7,
		}},
		Checks: []outcome.Check{{Name: "lease is alive", Guest: "g1", Verdict: v}},
		Timeline: []outcome.Event{
			{Kind: outcome.LoadEvent, DurationUS: 3e6, Guest: "g1", Text: "etcdctl put a b"},
			{Kind: outcome.FaultEvent, AtUS: 1e6, DurationUS: 2e6, Guest: "g2", Text: kind},
			{Kind: outcome.CheckEvent, AtUS: 35e5, DurationUS: 5e5, Guest: "g1", Text: "lease is alive", Verdict: v},
		},
	}
	switch v {
	case outcome.Inconclusive:
		t.Reason, t.Faults[0].Hits = "the fault did not hit", 0
	case outcome.Fail:
		t.Reason, t.Command = "lease is alive: exit status 1", fmt.Sprintf("fermata campaign run l.yaml --trial %d", number)
		t.Checks[0].Reason, t.Checks[0].Output = "exit status 1", "\x1b[31mlease\x1b[0m gone\r\n\tsince 2 s\r\n"
		t.Evidence = &outcome.Evidence{
			Checkpoint: "lease-1f2e@9", Captures: []string{"trials/1/a#b.pcapng"},
			Consoles: []outcome.Console{{Guest: "g1", Path: "trials/1/g1.log", Tail: strings.Repeat("etcd says\n", 400)}},
		}
	}
	return t
}

func campaignOf(trials []outcome.Trial) outcome.Campaign {
	c := outcome.Campaign{Name: "lease", Directory: "out", Complete: true, Begun: time.Unix(1e9, 0)}
	for _, t := range trials {
		if t.Plan > len(c.Plans) {
			c.Plans = append(c.Plans, outcome.Plan{
				Number: t.Plan, Name: t.Name, Faults: []string{t.Faults[0].Text}, Trial: t.Number, Reason: t.Reason,
			})
		}
		c.Count(t.Verdict)
		c.Plans[t.Plan-1].Count(t.Verdict)
		c.DurationUS += t.DurationUS
	}
	return c
}

func sample() []outcome.Trial {
	return []outcome.Trial{
		trialOf(1, 1, "pause", outcome.Pass),
		trialOf(2, 2, "disk-stall", outcome.Fail),
		trialOf(3, 2, "disk-stall", outcome.Pass),
		trialOf(4, 2, "disk-stall", outcome.Fail),
		trialOf(5, 3, "drop", outcome.Inconclusive),
	}
}

type parsedSuite struct {
	Tests     int        `xml:"tests,attr"`
	Failures  int        `xml:"failures,attr"`
	Errors    int        `xml:"errors,attr"`
	Skipped   int        `xml:"skipped,attr"`
	Timestamp string     `xml:"timestamp,attr"`
	Cases     []testCase `xml:"testcase"`
}

func parseJUnit(t *testing.T, document string) parsedSuite {
	t.Helper()
	var root struct {
		XMLName xml.Name    `xml:"testsuites"`
		Suite   parsedSuite `xml:"testsuite"`
	}
	if err := xml.Unmarshal([]byte(document), &root); err != nil {
		t.Fatalf("%v in\n%s", err, document)
	}
	return root.Suite
}

// parsedPage is a page as a browser reads it.
type parsedPage struct {
	text       string              // with single spaces
	elements   []string            // sorted, each name once
	attributes map[string][]string // values by key
}

func parsePage(t *testing.T, page string) parsedPage {
	t.Helper()
	root, err := html.Parse(strings.NewReader(page))
	if err != nil {
		t.Fatal(err)
	}
	p := parsedPage{attributes: map[string][]string{}}
	var words []string
	for n := range root.Descendants() {
		switch n.Type {
		case html.TextNode:
			words = append(words, strings.Fields(n.Data)...)
		case html.ElementNode:
			p.elements = append(p.elements, n.Data)
			for _, a := range n.Attr {
				p.attributes[a.Key] = append(p.attributes[a.Key], a.Val)
			}
		}
	}
	slices.Sort(p.elements)
	p.text, p.elements = strings.Join(words, " "), slices.Compact(p.elements)
	return p
}

func (p parsedPage) checkLinks(t *testing.T) {
	t.Helper()
	ids := map[string]bool{}
	for _, id := range p.attributes["id"] {
		ids["#"+id] = true
	}
	for _, href := range p.attributes["href"] {
		if !strings.HasPrefix(href, "./") && !ids[href] {
			t.Errorf("the link %q leads neither into the page nor to a file beside it", href)
		}
	}
}

func wantAll(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%q is missing in\n%s", part, text.Clip(got, 3000))
		}
	}
}

func TestJUnit_HasACaseForEachTrial(t *testing.T) {
	c := campaignOf(sample())
	c.Complete = false
	s := parseJUnit(t, written(t, JUnit, c, sample()...))
	if s.Tests != 6 || s.Failures != 2 || s.Errors != 1 || s.Skipped != 1 || s.Timestamp != "2001-09-09T01:46:40" {
		t.Errorf("suite %+v, want 6 tests, 2 failures, 1 error and 1 skipped", s)
	}
	var got []string
	for _, c := range s.Cases {
		got = append(got, fmt.Sprintf("%s %s %t %t %t", c.Name, c.Time, c.Failure != nil, c.Error != nil, c.Skipped != nil))
	}
	want := []string{
		"trial 1: pause of the leader 4.000 false false false",
		"trial 2: disk-stall of the leader 4.000 true false false",
		"trial 3: disk-stall of the leader 4.000 false false false",
		"trial 4: disk-stall of the leader 4.000 true false false",
		"trial 5: drop of the leader 4.000 false true false",
		"remaining trials 0.000 false false true",
	}
	if !slices.Equal(got, want) {
		t.Fatalf("cases %q, want %q", got, want)
	}
	wantAll(t, s.Cases[1].Failure.Text, "this verdict: 2 of 3", "repeat with: fermata campaign run l.yaml --trial 2",
		"injected at 1.000 s, hits: 7, guests: g2", "in g1: fail: exit status 1\n    lease gone\n    \tsince 2 s\n",
		"lease-1f2e@9", "out/trials/1/g1.log\n    etcd says\n")
}

func TestHTML_HasTheMatrixAndTheTimelines(t *testing.T) {
	p := parsePage(t, written(t, HTML, campaignOf(sample()), sample()...))
	wantAll(t, p.text, "Campaign lease: ✗ fail", "5: 2 failed, 1 inconclusive, 2 passed", "the future does not",
		"disk-stall 3 3 2 0 1 drop 1 0 0 1 0 pause 1 1 0 0 1",
		"2 disk-stall of the leader disk-stall guests=leader ✗ fail , 2 of 3 2 0 1 trial 2",
		"Trial 3, disk-stall of the leader: ✓ pass , 1 of 3", "1.000 2.00 s fault g2 disk-stall",
		"fermata campaign run l.yaml --trial 4", "lease gone since 2 s", "etcd says")
	if want := []string{"trial-2", "trial-4", "trial-5", "trial-1", "trial-3"}; !slices.Equal(p.attributes["id"], want) {
		t.Errorf("trials %q, want %q", p.attributes["id"], want)
	}
	wantAll(t, strings.Join(p.attributes["style"], " "), "margin-left:25.0%;width:50.0%")
	wantAll(t, strings.Join(p.attributes["href"], " "), "./trials/1/a%23b.pcapng", "./trials/1/g1.log", "#trial-2")
	p.checkLinks(t)
}

func TestReports_OfNoTrialAreNoSuccess(t *testing.T) {
	if s := parseJUnit(t, written(t, JUnit, outcome.Campaign{})); s.Tests != 1 || s.Skipped != 1 {
		t.Errorf("suite %+v, want one skipped case", s)
	}
	wantAll(t, parsePage(t, written(t, HTML, outcome.Campaign{})).text, "? inconclusive", "not complete", "No trial")
}

// fill sets every string below v to s, and gives every list one element.
func fill(v reflect.Value, s string) {
	if !v.CanSet() {
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(s)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), s)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), s)
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i), s)
		}
	}
}

func TestReports_KeepTextAsText(t *testing.T) {
	const markup = `javascript:alert(1)</pre></title><script>alert("x")</script><img src=x onerror='y'>]]>&amp;`
	reports := func(s string) (junit, page string) {
		var c outcome.Campaign
		var trial outcome.Trial
		fill(reflect.ValueOf(&c).Elem(), s)
		fill(reflect.ValueOf(&trial).Elem(), s)
		return written(t, JUnit, c, trial), written(t, HTML, c, trial)
	}
	_, harmless := reports("harmless")
	junit, page := reports(markup + "\x00\x07\b\x7f\u0085\u202e\ufffe\xff\xc3 \x1b]0;title\x07\x1b[2J\r\xe2\x82")
	for name, document := range map[string]string{"JUnit": junit, "HTML": page} {
		control := func(r rune) bool { return !text.Printable(r) && r != '\n' && r != utf8.RuneError }
		if i := strings.IndexFunc(document, control); i >= 0 || !utf8.ValidString(document) {
			t.Errorf("%s: a control character at %d, or invalid UTF-8, in %q", name, i, document)
		}
	}
	found := parseJUnit(t, junit).Cases[0].Error
	wantAll(t, found.Message, markup+`\x00\a`)
	wantAll(t, found.Text, "\n    "+markup)
	p := parsePage(t, page)
	if want := parsePage(t, harmless).elements; !slices.Equal(p.elements, want) || slices.Contains(want, "script") {
		t.Errorf("elements %q, want %q, and no script", p.elements, want)
	}
	tags, _, _ := strings.Cut(markup, "'") // in a command for the shell, the rest is quoted
	if got, want := strings.Count(p.text, tags), strings.Count(parsePage(t, harmless).text, "harmless"); got != want {
		t.Errorf("the text appears %d times, want %d", got, want)
	}
	p.checkLinks(t)
}

func TestLink_StaysInTheDirectory(t *testing.T) {
	for _, path := range []string{"", "/etc/passwd", "//example.com/a", "../a", "trials/../../a"} {
		if got := link(path); got != "#" {
			t.Errorf("link to %q is %q, want none", path, got)
		}
	}
}

func TestReports_StaySmall(t *testing.T) {
	var trials []outcome.Trial
	for n := 1; n <= mostShown+20; n++ {
		trials = append(trials, trialOf(n, n, "kill", outcome.Fail))
		trials[n-1].Evidence.Consoles = slices.Repeat(trials[n-1].Evidence.Consoles, 3)
	}
	trials[0].Timeline = slices.Repeat(trials[0].Timeline, mostEvents)
	trials = append(trials, trialOf(5000, 1, "kill", outcome.Pass))
	junit, page := written(t, JUnit, campaignOf(trials), trials...), written(t, HTML, campaignOf(trials), trials...)
	if len(junit) > 10<<20 || len(page) > 10<<20 {
		t.Errorf("%d bytes of XML and %d of HTML, want at most 10 MiB each", len(junit), len(page))
	}
	if got := strings.Count(junit, "<testcase "); got != len(trials) {
		t.Errorf("%d cases, want %d", got, len(trials))
	}
	p := parsePage(t, page)
	wantAll(t, p.text, "Trial 1000,", "Trial 5000,", "The last 20 are only in", "The other 20 are in",
		"200 more events", "left out to keep this report small")
	if got := len(p.attributes["id"]); got != mostShown+1 || len(p.attributes["open"]) != 1+mostOpen {
		t.Errorf("%d trials and %d open parts, want %d and %d", got, len(p.attributes["open"]), mostShown+1, 1+mostOpen)
	}
	p.checkLinks(t)
}

// full is a disk with some bytes of room.
type full struct{ room int }

var errFull = errors.New("no room")

func (f *full) Write(p []byte) (int, error) {
	if f.room -= len(p); f.room < 0 {
		return 0, errFull
	}
	return len(p), nil
}

func TestReports_ReturnErrors(t *testing.T) {
	c, errTorn := campaignOf(sample()), errors.New("torn line")
	for name, write := range writers {
		size := len(written(t, write, c, sample()...))
		for _, room := range []int{0, size / 2, size - 1} {
			if err := write(&full{room}, c, all(sample()...)); !errors.Is(err, errFull) {
				t.Errorf("%s with room for %d of %d bytes: %v, want %v", name, room, size, err, errFull)
			}
		}
		for _, good := range []int{0, 1} { // readings before the one that fails
			trials := func(yield func(outcome.Trial, error) bool) {
				if good--; good < 0 {
					yield(outcome.Trial{}, errTorn)
					return
				}
				all(sample()...)(yield)
			}
			if err := write(new(bytes.Buffer), c, trials); !errors.Is(err, errTorn) {
				t.Errorf("%s of unreadable trials: %v, want %v", name, err, errTorn)
			}
		}
	}
}
