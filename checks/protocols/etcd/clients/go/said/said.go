// Package said has what the programs in Go print to whoever runs them.
// ../../__main__.py and ../../table.py have the rules.
package said

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"
)

// Patience is for what must happen at some time. A busy machine needs long.
const Patience = 60 * time.Second

var failed = false

// Check runs one check and prints its outcome.
func Check(name string, run func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	if err := run(ctx); err != nil {
		failed = true
		fmt.Printf("FAILED %s: %v\n", name, err)
		return
	}
	fmt.Printf("ok %s\n", name)
}

// Saw prints an answer, or the error that came instead. It must be the same from every server.
func Saw(step string, answer any, err error) {
	if err != nil {
		fmt.Printf("saw %s: error %v\n", step, err)
		return
	}
	text, err := json.Marshal(answer)
	if err != nil {
		Fail(step, err)
	}
	fmt.Printf("saw %s: %s\n", step, text)
}

// Fail ends the program.
func Fail(what string, err error) {
	fmt.Printf("FAILED %s: %v\n", what, err)
	os.Exit(1)
}

// Exit ends the program with 1 if a check failed.
func Exit() {
	if failed {
		os.Exit(1)
	}
}
