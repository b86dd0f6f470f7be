// Package ordinary tests an agent that an ordinary user runs, with real guests. It has no other code.
package ordinary
