//! Gets the entries of a table back after missed blocks (`docs/failures.md#missed-blocks`).
//!
//! Each entry that was added meanwhile has moved all others by one place. gRPC's content type is in every head, so its
//! new place shows how far they have moved. A table that has turned over can look the same, so that is no proof of a success.

use std::collections::VecDeque;

use super::{BlockKind, DynamicTable, Field, Head};

/// A table that seems to have moved further may have evicted and added the content type instead.
const MAX_SHIFT: usize = 16;

/// The place of the content type among the fields of one kind of block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum TypePlace {
    #[default]
    NotSeen,
    At(u8),
    Varies,
}

/// A table as it was before blocks were missed.
#[derive(Clone, Debug)]
pub(super) struct FormerTable {
    pub entries: VecDeque<Field>,
    /// The position of the newest content type, unless a reference to an older one could pass for a shift.
    anchor: Option<usize>,
    is_of_last_miss: bool,
    is_aligned: bool,
}

impl DynamicTable {
    /// Sets all entries aside, because a block that was not read may have moved them.
    pub(in crate::payload) fn note_miss(&mut self) {
        let entries = std::mem::take(&mut self.entries);
        let mut types = (0..entries.len()).filter(|at| entries[*at] == Field::ContentType);
        let anchor = types.next().filter(|newest| types.next().is_none_or(|older| older - newest > MAX_SHIFT));
        let former = match self.former.take().filter(|former| former.anchor.is_some()) {
            Some(former) => FormerTable { is_of_last_miss: false, ..*former },
            None => FormerTable { entries, anchor, is_of_last_miss: true, is_aligned: self.is_aligned },
        };
        self.forget();
        self.former = Some(Box::new(former));
    }

    /// Notes that the last miss had no header block after all.
    pub(in crate::payload) fn cancel_miss(&mut self) {
        if let Some(former) = self.former.take_if(|former| former.is_of_last_miss) {
            self.restore(&former, 0);
        }
    }

    /// Returns whether the next head can restore the former entries.
    pub(super) fn awaits_anchor(&self) -> bool {
        matches!(self.type_places[BlockKind::Head as usize], TypePlace::At(_))
            && self.former.as_ref().is_some_and(|former| former.anchor.is_some())
    }

    fn restore(&mut self, former: &FormerTable, shift: usize) {
        let added = usize::try_from(self.added).unwrap_or(usize::MAX).min(self.capacity);
        self.entries.resize(added + shift, Field::UNSEEN);
        self.entries.extend(&former.entries);
        self.is_aligned = former.is_aligned;
        self.entries.truncate(self.capacity);
    }

    /// Restores the former entries if this block, which is read next, shows their place.
    pub(super) fn align(&mut self, block: &[u8], kind: BlockKind) {
        let Some(&TypePlace::At(place)) = self.type_places.get(kind as usize) else { return };
        let Some(mut former) = self.former.take_if(|former| former.anchor.is_some()) else { return };
        let Head { fields, status, .. } = self.clone().read_fields(block, kind);
        // Trailers whose head was missed have no content type.
        if status.is_none() {
            self.former = Some(former);
            return;
        }
        let serial = fields.get(usize::from(place)).and_then(|(_, serial)| *serial);
        let shift = serial.and_then(|serial| usize::try_from(-serial).ok()?.checked_sub(former.anchor?));
        let Some(shift) = shift.filter(|shift| *shift <= MAX_SHIFT) else { return };
        for entry in former.entries.iter_mut().filter(|entry| **entry == Field::GrpcStatus(Some(0))) {
            *entry = Field::FormerSuccess;
        }
        former.is_aligned = true;
        let mut aligned = self.clone();
        aligned.restore(&former, shift);
        let head = aligned.clone().read_fields(block, kind);
        let has_server = former.entries.iter().any(|entry| matches!(entry, Field::Server { .. }));
        let has_fitting_status = if head.find_former_success().is_some() {
            false
        } else if kind == BlockKind::Head {
            head.grpc_status.is_none()
        } else {
            head.grpc_status.is_some() || head.has_unknown
        };
        if head.status == Some(200) && has_fitting_status && head.is_envoy.is_some() == has_server {
            *self = aligned;
        }
    }

    /// Returns whether the error of this block is a recovered entry. A success can have its place by now.
    pub(in crate::payload) fn is_former_error(&self, head: &Head) -> bool {
        let is_former = |(field, serial): &(Field, Option<i64>)| {
            matches!(field, Field::GrpcStatus(Some(1..))) && serial.is_some_and(|serial| serial <= 0)
        };
        self.is_aligned && head.fields.iter().any(is_former)
    }

    /// Forgets an aligned table by which a gRPC answer ends without a status.
    pub(super) fn check_alignment(&mut self, head: &mut Head, kind: BlockKind) {
        let needs_status = kind != BlockKind::Head && matches!(head.status, None | Some(200));
        if self.is_aligned && needs_status && head.grpc_status.is_none() && !head.has_unknown {
            self.forget();
            (head.has_unknown, head.is_partial) = (true, true);
        }
    }

    pub(super) fn note_type_place(&mut self, head: &Head, kind: BlockKind) {
        let Some(known) = self.type_places.get_mut(kind as usize) else { return };
        let place = (0..).zip(&head.fields).find(|(_, (field, _))| *field == Field::ContentType);
        *known = match (place.map(|(at, _)| TypePlace::At(at)), *known) {
            (None, known) if head.has_unknown || head.status.is_none() => known,
            (Some(place), known) if known == place || known == TypePlace::NotSeen => place,
            _ => TypePlace::Varies,
        };
    }
}
