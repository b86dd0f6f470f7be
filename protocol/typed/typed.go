// Package typed reads values as people type them: numbers, sizes, durations, times, booleans, lists
// of hosts and paths. Specifications, configuration files and flags all use it, so a form that works
// in one of them works in the others.
//
// It accepts every form that has only one meaning. An error quotes the value and shows a valid form.
package typed

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"fermata/protocol/text"
)

// ErrAmbiguous matches the error for a value that has more than one usual meaning.
var ErrAmbiguous = errors.New("is ambiguous")

// maxScalar is far above the length of any number, size or time. It bounds the arithmetic.
const maxScalar = 100

func quote(s string) string { return strconv.Quote(text.Clip(strings.ToValidUTF8(s, "?"), 60)) }

func ambiguous(s, format string, args ...any) error {
	return fmt.Errorf("%s %w; %s", quote(s), ErrAmbiguous, fmt.Sprintf(format, args...))
}

// blank reports whether r is a space of any kind, or an invisible mark that editors insert.
func blank(r rune) bool { return unicode.IsSpace(r) || r == '\u200b' || r == '\ufeff' }

// squeeze trims s and replaces each run of blanks by one space. It returns "" for an overlong value.
func squeeze(s string) string {
	if len(s) > maxScalar {
		return ""
	}
	return strings.Join(strings.FieldsFunc(s, blank), " ")
}

// Bool reads true, yes, on and their opposites, in any case.
func Bool(s string) (bool, error) {
	switch strings.ToLower(squeeze(s)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("%s is not true or false", quote(s))
}

// decimalForm leaves out 4.000, which is four thousand in many countries.
var decimalForm = regexp.MustCompile(`^[+-]?[0-9][0-9_]*(\.0{1,2}|(\.[0-9]+)?e\+?[0-9]{1,2})?$`)

var prefixedForm = regexp.MustCompile(`^[+-]?0[xob][0-9a-f_]+$`)

// Int reads a whole number. Leading zeros do not make it octal; that takes the prefix 0o.
func Int(s string) (int64, error) {
	switch t := strings.ToLower(squeeze(s)); {
	case prefixedForm.MatchString(t):
		if n, err := strconv.ParseInt(t, 0, 64); err == nil {
			return n, nil
		}
	case decimalForm.MatchString(t):
		if n := times(strings.ReplaceAll(t, "_", ""), 1); n.IsInt() && n.Num().IsInt64() {
			return n.Num().Int64(), nil
		}
	}
	return 0, fmt.Errorf("%s is not a whole number (such as 4 or 4096)", quote(s))
}

// times returns the exact product of unit and a decimal number, whose form the caller has checked.
func times(number string, unit int64) *big.Rat {
	n, _ := new(big.Rat).SetString(number)
	return n.Mul(n, big.NewRat(unit, 1))
}
