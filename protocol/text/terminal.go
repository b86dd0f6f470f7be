package text

import "unicode/utf8"

// Filter removes from a stream everything with which it could command a terminal: escape sequences and
// control strings (ECMA-48, chapter 5), and characters that are not printable. It keeps line feeds, carriage
// returns, tabs and backspaces. A sequence or a character may be split between two calls.
//
// The zero value is ready for use.
type Filter struct {
	state   filterState
	partial []byte // the beginning of a character
}

type filterState int

const (
	inText         filterState = iota
	afterEscape                // ESC
	inIntermediate             // ESC ( B
	inSequence                 // ESC [ 1 m
	inString                   // ESC ] 0;title BEL
)

// Append appends the harmless part of p to dst. A byte that is not UTF-8 becomes U+FFFD.
func (f *Filter) Append(dst, p []byte) []byte {
	p = append(f.partial, p...)
	for len(p) > 0 && utf8.FullRune(p) {
		r, width := utf8.DecodeRune(p)
		if p = p[width:]; f.passes(r) {
			dst = utf8.AppendRune(dst, r)
		}
	}
	f.partial = append([]byte(nil), p...)
	return dst
}

func (f *Filter) passes(r rune) bool {
	const escape, bell = 0x1b, 0x07
	switch was := f.state; {
	case r == escape:
		f.state = afterEscape
	case r == '\n': // ends any sequence, so that a broken one hides at most the rest of its line
		f.state = inText
		return true
	case was == inText:
		return r == '\r' || r == '\t' || r == '\b' || r == utf8.RuneError || Printable(r)
	case was == inString && r != bell:
	case was == afterEscape && r == '[', was == inSequence && r >= ' ' && r < '@':
		f.state = inSequence
	case was == afterEscape && (r == ']' || r == 'P' || r == 'X' || r == '^' || r == '_'):
		f.state = inString
	case was != inSequence && r >= ' ' && r < '0':
		f.state = inIntermediate
	default:
		f.state = inText
	}
	return false
}
