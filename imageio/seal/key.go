package seal

import (
	"bytes"
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// Key is a secret that a user keeps to open repositories.
type Key struct{ secret [secretBytes]byte }

// keyWord is the first word in the text of a key.
const keyWord = "fermata-key-1"

// maxSecretText limits how many bytes of a secret are read.
const maxSecretText = 4096

// NewKey reads a key from random; nil means crypto/rand.
func NewKey(random io.Reader) (Key, error) {
	var k Key
	if err := draw(random, k.secret[:]); err != nil {
		return Key{}, fmt.Errorf("generate a key: %w", err)
	}
	return k, nil
}

// ParseKey parses the text of a key: one line with the word fermata-key-1 and 64 hexadecimal
// digits. It ignores empty lines and lines that begin with #.
//
// Errors do not contain any part of the text.
func ParseKey(text []byte) (Key, error) {
	var k Key
	found := false
	// Editors on Windows begin a file with a byte order mark. PowerShell writes UTF-16, in which each
	// character of a key has a zero byte beside it.
	if bytes.HasPrefix(text, []byte("\xff\xfe")) || bytes.HasPrefix(text, []byte("\xfe\xff")) {
		text = bytes.ReplaceAll(text[2:], []byte{0}, nil)
	}
	for line := range bytes.Lines(bytes.TrimPrefix(text, []byte("\ufeff"))) {
		words := strings.Fields(string(line))
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if found || len(words) != 2 || words[0] != keyWord || len(words[1]) != 2*secretBytes {
			return Key{}, fmt.Errorf("not a key: want one line with %s and %d hexadecimal digits", keyWord, 2*secretBytes)
		}
		if _, err := hex.Decode(k.secret[:], []byte(words[1])); err != nil {
			return Key{}, errors.New("not a key: contains digits that are not hexadecimal")
		}
		found = true
	}
	if !found {
		return Key{}, errors.New("not a key: empty")
	}
	return k, nil
}

// Text returns the text that ParseKey parses. It contains the secret.
func (k Key) Text() string { return keyWord + " " + hex.EncodeToString(k.secret[:]) + "\n" }

// ID returns the name of the key: 16 hexadecimal digits that reveal nothing about the secret.
func (k Key) ID() string {
	id, err := hkdf.Expand(sha256.New, k.secret[:], "fermata key id", 8)
	if err != nil {
		panic(err) // only invalid lengths are errors, and these are constants
	}
	return hex.EncodeToString(id)
}

// String returns the name of the key, so that printing a key does not write its secret to a
// log.
func (k Key) String() string { return "key " + k.ID() }

// GoString returns the same as String.
func (k Key) GoString() string { return k.String() }

// ReadSecret reads a file that holds a secret. Only the owner of the file may have access to it.
func ReadSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() // opened for reading: nothing can be lost
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0 {
		return nil, fmt.Errorf("%s has mode %04o, so other users may have access; run chmod 600 on it", path, info.Mode().Perm())
	}
	return io.ReadAll(io.LimitReader(f, maxSecretText))
}

// KeyFile reads a key from a file. Only the owner of the file may have access to it.
func KeyFile(path string) (Key, error) {
	text, err := ReadSecret(path)
	if err != nil {
		return Key{}, fmt.Errorf("key file: %w", err)
	}
	k, err := ParseKey(text)
	if err != nil {
		return Key{}, fmt.Errorf("key file %s: %w", path, err)
	}
	return k, nil
}

// commandGrace limits the wait for the end of a key command's output. A process that the
// command has started may keep that open after the command has ended.
const commandGrace = 5 * time.Second

// KeyCommand runs a command that prints a key. The words of the command are separated by
// spaces. If the command fails, the error contains what it has written to standard error.
func KeyCommand(ctx context.Context, command string) (Key, error) {
	words := strings.Fields(command)
	if len(words) == 0 {
		return Key{}, errors.New("key command: empty")
	}
	var out, complaint limited
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Stdout, cmd.Stderr = &out, &complaint
	cmd.WaitDelay = commandGrace
	if err := cmd.Run(); err != nil {
		return Key{}, fmt.Errorf("key command %s: %w: %.200q", words[0], err, bytes.TrimSpace(complaint))
	}
	k, err := ParseKey(out)
	if err != nil {
		return Key{}, fmt.Errorf("key command %s: %w", words[0], err)
	}
	return k, nil
}

// limited keeps the first maxSecretText bytes that are written to it.
type limited []byte

func (l *limited) Write(p []byte) (int, error) {
	*l = append(*l, p[:min(len(p), maxSecretText-len(*l))]...)
	return len(p), nil
}

// Wrap encrypts the secret of a domain with this key. Unwrap must be called with the same
// owner.
func (k Key) Wrap(d *Domain, owner string) ([]byte, error) {
	return (&Domain{secret: k.secret}).Seal(nil, d.secret[:], wrapContext(owner))
}

// Unwrap decrypts the result of Wrap.
//
// On error: ErrNotAuthentic.
func (k Key) Unwrap(wrapped []byte, owner string) (*Domain, error) {
	secret, err := (&Domain{secret: k.secret}).Open(bytes.Clone(wrapped), wrapContext(owner))
	if err != nil {
		return nil, err
	}
	if len(secret) != secretBytes {
		return nil, fmt.Errorf("data key has %d bytes: %w", len(secret), ErrNotAuthentic)
	}
	return &Domain{secret: [secretBytes]byte(secret)}, nil
}

func wrapContext(owner string) string { return "data key of " + owner }
