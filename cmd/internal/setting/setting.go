// Package setting decodes configuration files into structs, with the parsers of protocol/typed.
//
// A field's type, key and tags say which values it takes:
//
//	bool, integers, time.Duration   what typed.Bool, typed.Int and typed.Duration read
//	keys that end in mib, mib_per_s a size or a rate, as a number of MiB
//	Path                            a path; see Reader.Getenv
//	as:"hosts"                      a list of addresses, which may have ranges such as head[1-2]:7410
//
// A list of one element needs no brackets. A key without a value is like a missing key.
package setting

import (
	"errors"
	"io"
	"os"
	"reflect"

	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

const (
	maxBytes    = 1 << 20
	maxProblems = 20
	maxItems    = 1 << 16 // of a list, which ranges can multiply
)

// Path is a setting that names a file or a directory.
type Path string

// Reader reads configuration files.
type Reader struct {
	// Getenv provides the values of ~ and $VAR in paths. If it is nil, they are refused: a file that
	// a daemon shares with hooks and commands must mean the same in all their environments.
	Getenv func(string) string
}

// Read decodes the file at path into the struct that into points to. A file without settings leaves the
// struct as it is. If the file cannot be read, the error is an *fs.PathError. Otherwise its class is
// invalid, and it names the line and the key of each problem.
func (r Reader) Read(path string, into any) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if len(data) > maxBytes {
		return fault.New(fault.Invalid, "%s: larger than %d bytes", path, maxBytes)
	}
	report := yamlwalk.Report{Shown: maxProblems}
	r.decode(value{Value: report.Parse(typed.YAML(data))}, reflect.ValueOf(into).Elem())
	return report.Err(path)
}
