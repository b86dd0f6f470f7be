package setting

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"fermata/protocol/typed"
)

// asHosts is the value of the tag as for a list of addresses.
const asHosts = "hosts"

const (
	maxHosts = 1024
	maxText  = 64 << 10
)

func endsIn(key string, endings ...string) bool {
	return slices.ContainsFunc(endings, func(ending string) bool { return strings.HasSuffix(key, ending) })
}

func (r Reader) decodeScalar(v value, into reflect.Value) error {
	switch s, ok := v.Text(maxText); {
	case !ok:
		return nil // Text has reported it
	case into.Kind() == reflect.Bool:
		b, err := typed.Bool(s)
		into.SetBool(b)
		return err
	case into.Kind() == reflect.String:
		s, err := r.text(v, into.Type())
		into.SetString(s)
		return err
	case into.Type() == reflect.TypeFor[time.Duration]():
		length, err := typed.Duration(s)
		into.SetInt(int64(length))
		return err
	case into.CanInt() || into.CanUint():
		return decodeNumber(v, into)
	default:
		return v.Node.Decode(into.Addr().Interface())
	}
}

func decodeNumber(v value, into reflect.Value) error {
	n, err := typed.Int(v.Node.Value)
	switch {
	case endsIn(v.Key, "mib_per_s"):
		n, err = typed.Rate(v.Node.Value, typed.MiB)
	case endsIn(v.Key, "mib"):
		n, err = typed.Size(v.Node.Value, typed.MiB)
	case endsIn(v.Key, "gib"):
		n, err = typed.Size(v.Node.Value, typed.GiB)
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

func (r Reader) text(v value, into reflect.Type) (string, error) {
	s := v.Node.Value
	switch {
	case v.Node.Style == 0 && strings.IndexAny(s, "“”„‘’«") == 0:
		return "", fmt.Errorf(`%.60q begins with a typographic quotation mark; use "`, s)
	case v.as == asHosts && strings.HasPrefix(s, "unix:"):
		path, err := r.path(strings.TrimPrefix(s, "unix:"))
		return "unix:" + path, err
	case into != reflect.TypeFor[Path]():
		return s, nil
	}
	return r.path(s)
}

func (r Reader) path(s string) (string, error) {
	if r.Getenv != nil {
		path, err := typed.Expand("", s, r.Getenv)
		return typed.Settled(path), err
	}
	if part := typed.Unexpanded("", s); part != "" {
		return "", fmt.Errorf("%.60q has %.60q, which is not expanded in this file; write the path in full", s, part)
	}
	return typed.Settled(s), nil
}
