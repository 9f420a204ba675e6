// It has tests for the matrix, but a name that the matrix would not load.
import './suites.both.example.js';
