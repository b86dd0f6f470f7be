// Package render prints the output of a command in the format that the operator chose:
// as a table for people, or as JSON or YAML for programs.
//
// JSON and YAML have the same fields in the same order, that of the structs in package
// view. Durations are in milliseconds and sizes in bytes. Only tables round them.
package render

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Format is an output format. The zero value is Table.
type Format int

// The formats.
const (
	Table Format = iota
	JSON
	YAML
)

var formatNames = []string{Table: "table", JSON: "json", YAML: "yaml"}

// FormatNames lists the names that Set accepts.
func FormatNames() []string { return slices.Clone(formatNames) }

// String returns the name of the format.
func (f Format) String() string {
	if int(f) < 0 || int(f) >= len(formatNames) {
		return fmt.Sprintf("format(%d)", int(f))
	}
	return formatNames[f]
}

// Set sets the format by its name. It implements pflag.Value.
func (f *Format) Set(word string) error {
	i := slices.Index(formatNames, word)
	if i < 0 {
		return fmt.Errorf("output format %q: want %s", word, strings.Join(formatNames, ", "))
	}
	*f = Format(i)
	return nil
}

// Type returns the placeholder for the flag's value in help texts. It implements pflag.Value.
func (f *Format) Type() string { return strings.Join(formatNames, "|") }

// Document is the output of a command. Its JSON encoding is for programs.
type Document interface {
	// WriteTable writes the table for people.
	WriteTable(w io.Writer) error
}

// Write writes doc in the format f.
func Write(w io.Writer, f Format, doc Document) error {
	switch f {
	case Table:
		return doc.WriteTable(w)
	case JSON:
		data, err := encodeJSON(doc)
		if err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	case YAML:
		return writeYAML(w, doc)
	default:
		return fmt.Errorf("write document: unknown %s", f)
	}
}

// WriteNext writes doc as one of an endless series: JSON on one line, or YAML after a line of dashes.
func WriteNext(w io.Writer, f Format, doc Document) error {
	switch f {
	case JSON:
		enc := json.NewEncoder(w)
		enc.SetEscapeHTML(false)
		return enc.Encode(doc)
	case YAML:
		if _, err := io.WriteString(w, "---\n"); err != nil {
			return err
		}
	}
	return Write(w, f, doc)
}

func encodeJSON(doc Document) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false) // keep <, > and & in labels readable
	enc.SetIndent("", "  ")
	if err := enc.Encode(doc); err != nil {
		return nil, fmt.Errorf("encode json: %w", err)
	}
	return b.Bytes(), nil
}

// writeYAML converts the JSON encoding of doc, so that both formats have the same fields in the
// same order. This works because JSON is valid YAML.
func writeYAML(w io.Writer, doc Document) error {
	data, err := encodeJSON(doc)
	if err != nil {
		return err
	}
	var root yaml.Node
	if err := yaml.Unmarshal(data, &root); err != nil {
		return fmt.Errorf("encode yaml: %w", err)
	}
	plainStyle(&root)
	enc := yaml.NewEncoder(w)
	enc.SetIndent(2)
	if err := enc.Encode(&root); err != nil {
		return fmt.Errorf("encode yaml: %w", err)
	}
	return enc.Close()
}

// plainStyle removes the brackets and quotes of JSON where YAML does not need them. A string
// that looks like a number keeps its quotes, because its node keeps its tag.
func plainStyle(n *yaml.Node) {
	if len(n.Content) > 0 || n.Kind == yaml.ScalarNode {
		n.Style = 0
	}
	for _, c := range n.Content {
		plainStyle(c)
	}
}
