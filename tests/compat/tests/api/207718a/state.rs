// This file is @generated from the rustdoc JSON of the release, and frozen.
use state::sync_and_evict as _;
