// SPDX-License-Identifier: Apache-2.0

// Lets Porcupine decide whether a history is linearizable: `porcupine HISTORY.json [PAGE.html]`. It prints "Ok",
// "Illegal", or "Unknown" if the search took too long. The page shows how far an order of the operations gets.
//
// Owns      the time limit of the search.
// Holds     a file with a field that the model does not know is refused.
// Never     talks to a cluster.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchTimeout = time.Minute

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 1 || len(args) > 2 {
		return errors.New("usage: porcupine HISTORY.json [PAGE.html]")
	}
	history, err := readHistory(args[0])
	if err != nil {
		return fmt.Errorf("read %s: %w", args[0], err)
	}
	model, operations := history.prepare()
	if len(args) == 1 {
		fmt.Println(porcupine.CheckOperationsTimeout(model, operations, searchTimeout))
		return nil
	}
	result, orders := porcupine.CheckOperationsVerbose(model, operations, searchTimeout)
	fmt.Println(result)
	return porcupine.VisualizePath(model, orders, args[1])
}

func readHistory(path string) (History, error) {
	var history History
	file, err := os.Open(path)
	if err != nil {
		return history, err
	}
	defer file.Close()
	decoder := json.NewDecoder(file)
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&history)
	return history, err
}
