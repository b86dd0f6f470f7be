// Package userdata reads an operator's user data as cloud-init does ("User data formats" in its manual). Specifications
// check it with this package, and agents put its parts into a seed.
package userdata

import (
	"errors"
	"fmt"
	"net/textproto"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/typed"
)

// kinds are the first lines by which cloud-init recognises a text, in any case.
var kinds = []string{"#cloud-config", "#!", "#include", "#cloud-boothook", "#part-handler", "## template: jinja"}

var errIgnored = errors.New("cloud-init would ignore it; begin with the line #cloud-config, or with #! for a script")

// Part is a script, a cloud-config, or another file for cloud-init.
type Part struct {
	Header textproto.MIMEHeader // from an archive, without Content-Transfer-Encoding; nil for a single text
	Body   string

	skipped int // empty lines that stood before Body
}

// newPart removes the blanks before a first line. cloud-init looks past them, but the kernel and Jinja then do not.
func newPart(header textproto.MIMEHeader, body string) Part {
	trimmed := trim(body)
	if !recognised(trimmed) {
		return Part{Header: header, Body: body}
	}
	return Part{Header: header, Body: trimmed, skipped: strings.Count(body[:len(body)-len(trimmed)], "\n")}
}

func trim(text string) string { return strings.TrimLeft(text, " \t\r\n\ufeff") }

func begins(text, kind string) bool { return strings.EqualFold(text[:min(len(text), len(kind))], kind) }

func recognised(text string) bool {
	return slices.ContainsFunc(kinds, func(kind string) bool { return begins(text, kind) })
}

// Parts returns the files of a MIME archive, or any other text as one part. A blank text has none.
func Parts(text string) ([]Part, error) {
	if trim(text) == "" {
		return nil, nil
	}
	header, body, err := message(text)
	switch {
	case err != nil:
		return nil, err
	case header != nil:
		return partsOf(header, body, 0)
	}
	return []Part{newPart(nil, text)}, nil
}

// Plain reports whether a text works as it is, as one part of an archive.
func Plain(text string) bool { return text == "" || recognised(text) }

// Check returns the first mistake that cloud-init would only mention in the guest's log.
func Check(text string) error { return each(text, Part.check) }

func each(text string, check func(Part) error) error {
	parts, err := Parts(text)
	if err != nil {
		return err
	}
	for i, p := range parts {
		if err := check(p); err != nil && p.Header != nil {
			return fmt.Errorf("part %d: %w", i+1, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (p Part) check() error {
	if p.mediaType() == plainText && !recognised(p.Body) {
		return errIgnored
	}
	if !p.isConfig() {
		return nil
	}
	if err := yaml.Unmarshal([]byte(p.Body), &yaml.Node{}); err != nil {
		line, reason := typed.Syntax([]byte(p.Body), err)
		return fmt.Errorf("its line %d is not YAML: %s", p.skipped+line, reason)
	}
	return nil
}

func (p Part) isConfig() bool {
	kind := p.mediaType()
	return kind == "text/cloud-config" || kind == plainText && begins(p.Body, "#cloud-config")
}
