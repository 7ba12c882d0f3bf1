//! Background maintenance of an index's HNSW graphs, and their file format.
//!
//! ```text
//! file := graphs, encoded by `codec` | CRC-32 of them, little-endian
//! ```

use std::io;

use super::Index;
use crate::codec;
use crate::search::vectors::Vectors;
use crate::search::vectors::linking::Edit;
use crate::search::vectors::saved::SavedGraph;

/// A planned change to the graph of one field.
pub(crate) struct GraphEdit(usize, Edit);

impl Index {
    fn vectors(&self) -> impl Iterator<Item = (usize, &Vectors)> {
        self.columns.iter().enumerate().filter_map(|(field, column)| Some((field, column.vectors.as_deref()?)))
    }

    pub(crate) fn has_graph_work(&self) -> bool {
        self.vectors().any(|(_, vectors)| vectors.has_work())
    }

    /// Plans the next graph edit, which is the slow part. The index must not change before the edit is applied.
    pub(crate) fn plan_graph_edit(&self) -> Option<GraphEdit> {
        let (field, vectors) = self.vectors().filter(|it| it.1.has_work()).max_by_key(|it| it.1.unlinked())?;
        Some(GraphEdit(field, vectors.plan()?))
    }

    pub(crate) fn apply_graph_edit(&mut self, GraphEdit(field, edit): GraphEdit) {
        if let Some(vectors) = &mut self.columns[field].vectors {
            vectors.apply(edit);
        }
    }

    pub(crate) fn encode_graphs(&self) -> io::Result<Vec<u8>> {
        let mut bytes = codec::encode(&Vec::from_iter(self.vectors().map(|(_, vectors)| vectors.save())))?;
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        Ok(bytes)
    }

    /// Restores the links of the vectors that are in a graph file. Must be called before any vector is linked.
    pub(crate) fn load_graphs(&mut self, file: &[u8]) -> io::Result<()> {
        let checked = file.split_last_chunk().filter(|(bytes, sum)| crc32fast::hash(bytes).to_le_bytes() == **sum);
        let graphs: Vec<SavedGraph> =
            codec::decode_large(checked.ok_or_else(|| io::Error::other("checksum mismatch"))?.0)?;
        let fields = self.columns.iter_mut().filter_map(|column| column.vectors.as_mut());
        fields.zip(graphs).for_each(|(vectors, graph)| vectors.load(graph));
        Ok(())
    }
}
