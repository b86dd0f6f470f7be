// Package text checks whether text can be shown on one line, and makes text fit to be shown.
// Labels and paths end up on terminals, in logs and in JSON. A control character would move
// the cursor, and one that reverses the writing direction (U+202E) would show a different
// text from the one that is stored.
package text

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Printable reports whether r is visible and does not change how other characters are shown.
func Printable(r rune) bool {
	switch r {
	case unicode.ReplacementChar:
		return false
	case '\u200c', '\u200d': // joiners, which some scripts and emoji need
		return true
	}
	return unicode.IsGraphic(r)
}

// Shown returns s with an escape in place of each character that is not printable and each
// byte that is not UTF-8.
func Shown(s string) string {
	if Check(s) == nil {
		return s
	}
	var b strings.Builder
	for len(s) > 0 {
		r, width := utf8.DecodeRuneInString(s)
		switch {
		case r == utf8.RuneError && width <= 1:
			fmt.Fprintf(&b, "\\x%02x", s[0])
		case Printable(r):
			b.WriteRune(r)
		default:
			quoted := strconv.QuoteToASCII(string(r))
			b.WriteString(quoted[1 : len(quoted)-1])
		}
		s = s[width:]
	}
	return b.String()
}

// Check returns an error if s is not a single line of printable UTF-8 text.
func Check(s string) error {
	for i, r := range s {
		if r == utf8.RuneError {
			if _, width := utf8.DecodeRuneInString(s[i:]); width <= 1 {
				return fmt.Errorf("byte %d (0x%02x) of %+q is not UTF-8", i+1, s[i], s)
			}
		}
		if !Printable(r) {
			return fmt.Errorf("character %U at byte %d of %+q cannot be shown", r, i+1, s)
		}
	}
	return nil
}

// OneLine returns the message of err with its lines joined by semicolons.
func OneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// Clip returns s if it has at most limit bytes. Otherwise it shortens s and appends "…", so that
// the result has at most limit bytes. It never splits a character. limit is at least 3, the size
// of "…".
func Clip(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	const mark = "…"
	end := limit - len(mark)
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + mark
}

// Command returns a command line that a POSIX shell splits into exactly these words.
func Command(words ...string) string {
	special := func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("-_./@:,+=", r))
	}
	quoted := make([]string, len(words))
	for i, w := range words {
		if quoted[i] = w; w == "" || strings.ContainsFunc(w, special) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
