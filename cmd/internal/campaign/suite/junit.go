package suite

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"fermata/protocol/typed"
)

// maxReport limits a JUnit file, in bytes.
const maxReport = 256 << 20

var errNoJUnit = errors.New("it is no JUnit file")

type testCase struct {
	Class    string    `xml:"classname,attr"`
	Name     string    `xml:"name,attr"`
	Status   string    `xml:"status,attr"`
	Failures []finding `xml:"failure"`
	Errors   []finding `xml:"error"`
	Skipped  *finding  `xml:"skipped"`

	inSuite bool
}

type finding struct {
	Message string `xml:"message,attr"`
	Type    string `xml:"type,attr"`
	Text    string `xml:",chardata"`
}

var (
	assertionType = pattern(`Assertion|ComparisonFailure|MultipleFailures|Expectation(NotMet|Failed)`)
	// The forms are those of pytest, Node and Jest.
	assertionText = pattern(`^(failed on teardown with ")?` +
		`(assert |Failed: |[\w.]*Assertion\w*\b|(Error: )?expect\()`)
)

func (f finding) of(test string) Failure {
	message := cmp.Or(f.Message, stack().ReplaceAllString(f.Text, ""), f.Type, noReason)
	line, _, _ := strings.Cut(strings.TrimSpace(message), "\n")
	failure := Failure{Test: test, Reason: line, Detail: f.Text, Cause: causeOf(f.Type + "\n" + message)}
	switch {
	case line == "Failed": // Go's reporters say no more
		return goFailure(test, f.Text)
	case strings.Contains(line, "Failed: Timeout"): // of pytest-timeout
	case assertionType().MatchString(f.Type) || assertionText().MatchString(line),
		strings.Contains(f.Text, "[ERR_ASSERTION]"): // of "node --test"
		failure.Cause = Assertion
	}
	traces := chain().Split(f.Text, -1)
	for _, trace := range traces[:len(traces)-1] {
		failure.after(exceptionOf(trace))
	}
	return failure
}

// pytestException matches the lines of a trace in which pytest shows an exception.
var pytestException = pattern(`(\nE  .*)+`)

// exceptionOf returns the exception with which a trace of Python ends.
func exceptionOf(trace string) string {
	found := pytestException().FindAllString("\n"+trace, -1)
	if found == nil {
		found = messagesIn(trace)
	}
	if found == nil {
		return ""
	}
	return strings.ReplaceAll(found[len(found)-1], "\nE ", "\n")
}

// read adds the test cases of a file.
func (r *Report) read(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(io.LimitReader(f, maxReport))
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	d := xml.NewDecoder(bytes.NewReader(bytes.Map(inXML, typed.Text(data))))
	d.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil }
	for begun, suites := false, 0; ; {
		token, err := d.Token()
		start, starts := token.(xml.StartElement)
		end, _ := token.(xml.EndElement)
		switch {
		case !begun && (err != nil || starts && !strings.HasPrefix(start.Name.Local, "testsuite")):
			return errNoJUnit
		case errors.Is(err, io.EOF):
			return nil
		case start.Name.Local == "testsuite":
			suites++
		case end.Name.Local == "testsuite":
			suites--
		case start.Name.Local == "testcase":
			c := testCase{inSuite: suites > 0}
			if err = d.DecodeElement(&c, &start); err == nil {
				r.add(c)
			}
		}
		if begun = begun || starts; err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
	}
}

// inXML drops the control characters that reporters copy from a test's output, although XML forbids them.
func inXML(r rune) rune {
	if r < ' ' && !strings.ContainsRune("\t\r\n", r) {
		return -1
	}
	return r
}

func (r *Report) add(c testCase) {
	name := c.Name
	if c.Class != "" && c.Class != c.Name {
		name = c.Class + "." + c.Name
	}
	for _, f := range slices.Concat(c.Failures, c.Errors) {
		if f.Message == "collection failure" || f.Message == "internal error" { // of pytest itself
			lines := strings.Split(strings.TrimSpace(f.Text), "\n")
			cause := strings.TrimSpace(strings.TrimPrefix(lines[len(lines)-1], "E "))
			r.Problem = cmp.Or(r.Problem, "the tests of "+name+" could not be loaded: "+cause)
			return
		}
		failure := f.of(name)
		if failure.Cause == Outage && c.inSuite && f.Type == "testCodeFailure" {
			failure.Reason, failure.Cause = failure.Reason+" (Node does not report what its parent has found)", Mixed
		}
		r.Failures = append(r.Failures, failure)
	}
	if c.Skipped == nil && c.Status != "notrun" || c.Skipped != nil && c.Skipped.Type == "pytest.xfail" {
		r.Ran++
	}
}
