package setting

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/typed"
)

// Values of the tag as.
const (
	asPath  = "path"
	asHosts = "hosts"
)

const (
	maxHosts = 1024
	maxText  = 64 << 10
)

func endsIn(key string, endings ...string) bool {
	return slices.ContainsFunc(endings, func(ending string) bool { return strings.HasSuffix(key, ending) })
}

func (d *decoder) decodeScalar(v value, into reflect.Value) error {
	switch s := v.node.Value; {
	case v.node.Kind != yaml.ScalarNode:
		return errors.New("want a single value; put it in quotes if it has brackets or a colon with a space")
	case len(s) > maxText:
		return fmt.Errorf("has %d bytes, at most %d are allowed", len(s), maxText)
	case into.Kind() == reflect.Bool:
		b, err := typed.Bool(s)
		into.SetBool(b)
		return err
	case into.Kind() == reflect.String:
		s, err := d.text(v)
		into.SetString(s)
		return err
	case into.Type() == reflect.TypeFor[time.Duration]():
		length, err := typed.Duration(s)
		into.SetInt(int64(length))
		return err
	case into.CanInt() || into.CanUint():
		return decodeNumber(v, into)
	default:
		return v.node.Decode(into.Addr().Interface())
	}
}

func decodeNumber(v value, into reflect.Value) error {
	n, err := typed.Int(v.node.Value)
	switch {
	case endsIn(v.key, "mib_per_s"):
		n, err = typed.Rate(v.node.Value, typed.MiB)
	case endsIn(v.key, "mib"):
		n, err = typed.Size(v.node.Value, typed.MiB)
	case endsIn(v.key, "gib"):
		n, err = typed.Size(v.node.Value, typed.GiB)
	}
	switch {
	case err != nil:
	case into.CanInt() && !into.OverflowInt(n):
		into.SetInt(n)
	case into.CanUint() && n >= 0 && !into.OverflowUint(uint64(n)):
		into.SetUint(uint64(n))
	default:
		err = fmt.Errorf("%d is out of range", n)
	}
	return err
}

func (d *decoder) text(v value) (string, error) {
	s := v.node.Value
	switch {
	case v.node.Style == 0 && strings.IndexAny(s, "“”„‘’«") == 0:
		return "", fmt.Errorf(`%.60q begins with a typographic quotation mark; use "`, s)
	case v.as == asHosts && strings.HasPrefix(s, "unix:"):
		path, err := d.path(strings.TrimPrefix(s, "unix:"))
		return "unix:" + path, err
	case v.as != asPath:
		return s, nil
	}
	return d.path(s)
}

func (d *decoder) path(s string) (string, error) {
	if d.Getenv != nil {
		path, err := typed.Expand("", s, d.Getenv)
		return typed.Settled(path), err
	}
	if part := typed.Unexpanded("", s); part != "" {
		return "", fmt.Errorf("%.60q has %.60q, which is not expanded in this file; write the path in full", s, part)
	}
	return typed.Settled(s), nil
}
