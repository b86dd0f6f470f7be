package testimony

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"

	"fermata/protocol/text"
)

// withoutCgo is an Always that the Go SDK itself violates in each program that was built without cgo
// (internal/emit.go in v0.9.0). It is about coverage, which Fermata does not use.
const withoutCgo = "Go application under test compiled with CGO enabled"

// maxName limits the message of an assertion, and the name of its source file.
const maxName = 500

// assertion is the message "antithesis_assert" (https://antithesis.com/docs/reference/sdk/fallback/assert.md).
type assertion struct {
	Hit       *bool           `json:"hit"`
	MustHit   *bool           `json:"must_hit"`
	Condition *bool           `json:"condition"`
	Type      string          `json:"assert_type"`
	Message   string          `json:"message"`
	ID        string          `json:"id"`
	Details   json.RawMessage `json:"details"`
	Location  struct {
		File string `json:"file"`
		Line any    `json:"begin_line"`
	} `json:"location"`
}

// OfLine returns the record for a line of File. Events, guidance and empty lines have none.
func OfLine(line []byte) (_ Record, matters bool) {
	var message struct {
		Assert *assertion `json:"antithesis_assert"`
		Setup  struct {
			Status string `json:"status"`
		} `json:"antithesis_setup"`
	}
	switch {
	case len(bytes.TrimSpace(line)) == 0:
		return Record{}, false
	case json.Unmarshal(line, &message) != nil && json.Unmarshal(finite(line), &message) != nil:
		return garbled(line), true
	case message.Assert == nil && bytes.Contains(line, []byte(`"assert_type"`)): // any other key would make it an event
		return garbled(line), true
	case message.Assert == nil:
		return Record{Kind: SetUp}, message.Setup.Status == "complete"
	}
	a := message.Assert
	r := Record{Kind: a.kind(), Name: text.Clip(cmp.Or(a.Message, a.ID, "without a message"), maxName)}
	switch r.Kind {
	case Doubt:
		return garbled(line), true
	case Violated:
		r.Reason, r.Detail = a.describe()
	}
	return r, r.Kind != "" && r.Name != withoutCgo
}

var stringOrNotFinite = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|NaN|-?Infinity`)

// finite puts quotes around the numbers that Python writes although JSON lacks them.
func finite(line []byte) []byte {
	return stringOrNotFinite.ReplaceAllFunc(line, func(word []byte) []byte {
		if word[0] == '"' {
			return word
		}
		return fmt.Appendf(nil, "%q", word)
	})
}

// garbled returns the record for a line of File that may have been meant as an assertion.
func garbled(line []byte) Record {
	return Record{Kind: Doubt, Reason: "a line of sdk.jsonl is no message of an SDK: " + text.Clip(string(line), 200)}
}

// kind returns "" for the declaration of an assertion that need not be reached.
func (a *assertion) kind() Kind {
	always, reachability := a.Type == "always", a.Type == "reachability"
	switch {
	case a.Hit == nil || a.MustHit == nil || !always && !reachability && a.Type != "sometimes":
		return Doubt
	case !*a.Hit && !*a.MustHit:
		return ""
	case !*a.Hit && always:
		return Owed
	case !*a.Hit:
		return Asked
	case reachability && *a.MustHit:
		return Shown
	case reachability:
		return Violated
	case a.Condition == nil:
		return Doubt
	case always && *a.Condition:
		return Held
	case always:
		return Violated
	case *a.Condition:
		return Shown
	}
	return Asked
}

func (a *assertion) describe() (reason, detail string) {
	if reason = "the assertion was false"; a.Type != "always" {
		reason = "unreachable code was reached"
	}
	if at := a.Location; at.File != "" {
		reason += " at " + text.Clip(fmt.Sprintf("%s:%v", at.File, at.Line), maxName)
	}
	if detail = string(a.Details); detail == "null" || detail == "{}" {
		detail = ""
	}
	return reason, text.Clip(detail, MaxDetail)
}
