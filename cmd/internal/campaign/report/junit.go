package report

import (
	"encoding/xml"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/text"
)

// testCase has no system-out, because CI servers look for commands there, such as [[ATTACHMENT|PATH]].
type testCase struct {
	XMLName xml.Name `xml:"testcase"`
	Name    string   `xml:"name,attr"`
	Class   string   `xml:"classname,attr"`
	Time    string   `xml:"time,attr"`
	Failure *finding `xml:"failure"`
	Error   *finding `xml:"error"`
	Skipped *finding `xml:"skipped"`
}

type finding struct {
	Message string `xml:"message,attr"`
	Type    string `xml:"type,attr,omitempty"`
	Text    string `xml:",chardata"`
}

// JUnit writes one test case for each trial. An inconclusive trial is an error, so that it never counts as a success.
// A campaign that is not complete ends with a skipped case.
func JUnit(w io.Writer, c outcome.Campaign, trials Trials) error {
	var tally outcome.Tally
	for trial, err := range trials {
		if err != nil {
			return err
		}
		tally.Count(trial.Verdict)
	}
	tally.Inconclusive += len(c.Gaps())
	suites, suite := suiteOf(c, tally)
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	enc := xml.NewEncoder(w)
	enc.Indent("", "  ")
	if err := encodeTokens(enc, suites, suite); err != nil {
		return err
	}
	j := junit{campaign: c, plans: tallies(c)}
	for trial, err := range trials {
		if err != nil {
			return err
		}
		if err := enc.Encode(j.caseOf(trial)); err != nil {
			return err
		}
	}
	for _, gap := range c.Gaps() {
		unseen := testCase{Name: text.Shown(gap), Class: text.Shown(c.Name), Time: seconds(0)}
		unseen.Error = &finding{Message: "no trial has shown it", Type: string(outcome.Inconclusive)}
		if err := enc.Encode(unseen); err != nil {
			return err
		}
	}
	if !c.Complete {
		rest := testCase{Name: "remaining trials", Class: text.Shown(c.Name), Time: seconds(0)}
		rest.Skipped = &finding{Message: "the campaign is not complete"}
		if c.LacksStates() {
			rest.Name = "remaining crash states"
		}
		if err := enc.Encode(rest); err != nil {
			return err
		}
	}
	if err := encodeTokens(enc, suite.End(), suites.End(), xml.CharData("\n")); err != nil {
		return err
	}
	return enc.Close()
}

func encodeTokens(enc *xml.Encoder, tokens ...xml.Token) error {
	for _, token := range tokens {
		if err := enc.EncodeToken(token); err != nil {
			return err
		}
	}
	return nil
}

// suiteOf returns the two elements around the test cases.
func suiteOf(c outcome.Campaign, tally outcome.Tally) (suites, suite xml.StartElement) {
	skipped := 0
	if !c.Complete {
		skipped = 1
	}
	attr := func(name, value string) xml.Attr { return xml.Attr{Name: xml.Name{Local: name}, Value: value} }
	common := []xml.Attr{
		attr("name", text.Shown(c.Name)), attr("tests", strconv.Itoa(tally.Trials()+skipped)),
		attr("failures", strconv.Itoa(tally.Failed)), attr("errors", strconv.Itoa(tally.Inconclusive)),
		attr("time", seconds(c.DurationUS)),
	}
	return xml.StartElement{Name: xml.Name{Local: "testsuites"}, Attr: common},
		xml.StartElement{Name: xml.Name{Local: "testsuite"}, Attr: append(common,
			attr("skipped", strconv.Itoa(skipped)), attr("timestamp", c.Begun.UTC().Format("2006-01-02T15:04:05")))}
}

// junit turns the trials of one campaign into test cases.
type junit struct {
	campaign outcome.Campaign
	plans    map[int]outcome.Tally
	quoter
}

func (j *junit) caseOf(t outcome.Trial) testCase {
	tc := testCase{
		Name:  text.Shown(fmt.Sprintf("trial %d: %s", t.Number, t.Name)),
		Class: text.Shown(j.campaign.Name), Time: seconds(t.DurationUS),
	}
	verdict := known(t.Verdict)
	if verdict == outcome.Pass {
		return tc
	}
	found := &finding{Message: text.Shown(t.Reason), Type: string(verdict), Text: j.account(t)}
	if verdict == outcome.Fail {
		tc.Failure = found
	} else {
		tc.Error = found
	}
	return tc
}

// account describes a trial that has not passed.
func (j *junit) account(t outcome.Trial) string {
	var b strings.Builder
	line := func(parts ...string) { b.WriteString(text.Shown(strings.Join(parts, "")) + "\n") }
	block := func(output string) {
		for l := range strings.Lines(j.quote(output)) {
			b.WriteString("    " + strings.TrimSuffix(l, "\n") + "\n")
		}
	}
	line(t.Reason)
	line("trials of this plan with this verdict: ", repeats(j.plans[t.Plan], t.Verdict))
	if t.Command != "" {
		line("repeat with: ", t.Command)
	}
	for _, f := range t.Faults {
		line("fault ", f.Text, ": ", effect(f))
	}
	for _, c := range t.Checks {
		if c.Verdict == outcome.Pass {
			continue
		}
		line("check ", c.Name, where(c.Guest), ": ", string(c.Verdict), ": ", c.Reason)
		if c.Output != "" {
			block(c.Output)
		}
	}
	if e := t.Evidence; e != nil {
		if e.Checkpoint != "" {
			line("checkpoint: ", e.Checkpoint)
		}
		for _, path := range e.Captures {
			line("frames: ", filepath.Join(j.campaign.Directory, path))
		}
		for _, problem := range e.Problems {
			line("not kept: ", problem)
		}
		for _, c := range e.Consoles {
			line("console of ", c.Guest, ": ", filepath.Join(j.campaign.Directory, c.Path))
			block(c.Tail)
		}
	}
	return b.String()
}

// where returns the words that follow the name of a check.
func where(guest string) string {
	if guest == "" {
		return ""
	}
	return " in " + guest
}
